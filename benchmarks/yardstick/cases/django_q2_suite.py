"""The settings of django-q2's own tests, with PostgreSQL in place of SQLite, and a pytest plugin.

``save_task`` closes a connection that is inside a test's transaction. SQLite in memory ignores that,
but on PostgreSQL the tests pass only without that transaction.
"""

import pytest
from django_q.tests.settings import *  # noqa: F403

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(pytest.mark.django_db(transaction=True), append=False)
