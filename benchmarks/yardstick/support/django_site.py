"""A Django site on PostgreSQL, with Django's default settings for transactions."""

import sys
from collections.abc import Callable
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections, models


def configure(*apps: str, **further_settings: object) -> None:
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql"}},
        INSTALLED_APPS=apps,
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        SECRET_KEY="yardstick",
        **further_settings,
    )
    django.setup()


def connect(url: str) -> None:
    connections.close_all()
    parts = urlsplit(url)
    connections.settings["default"].update(
        NAME=parts.path.lstrip("/"),
        USER=parts.username,
        PASSWORD=parts.password,
        HOST=parts.hostname,
        PORT=parts.port,
    )


def request(function: Callable[[], object]) -> Callable[[], object]:
    """Close the connection after the function, as Django does after each request."""

    def handle() -> object:
        try:
            return function()
        finally:
            connections.close_all()

    return handle


def create_tables(*own_models: type[models.Model]) -> None:
    """Migrate the database whose URL is on the command line, and add tables for these models."""
    connect(sys.argv[1])
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        for model in own_models:
            editor.create_model(model)
