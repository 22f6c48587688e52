"""The settings of django-q2's own tests, with PostgreSQL in place of SQLite."""

from django_q.tests.settings import *  # noqa: F403

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}
