"""Alembic: on PostgreSQL, a migration and the new version number are committed together."""

from pathlib import Path

import psycopg
from alembic import command
from alembic.config import Config
from stacks import on_postgres

import splitbrain as sb

ENV = """
from alembic import context
from sqlalchemy import NullPool, create_engine

with create_engine(context.config.attributes["url"], poolclass=NullPool).connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
REVISION = """
from alembic import op

revision = {revision!r}
down_revision = {previous!r}

def upgrade():
    op.execute({statement!r})
"""


def create_scripts(directory: Path, url: str) -> Config:
    (directory / "env.py").write_text(ENV)
    (directory / "versions").mkdir()
    for revision, previous, statement in [
        ("create", None, "CREATE TABLE prices AS SELECT 5 AS amount"),
        ("cents", "create", "UPDATE prices SET amount = amount * 100"),
    ]:
        script = REVISION.format(revision=revision, previous=previous, statement=statement)
        (directory / "versions" / f"{revision}.py").write_text(script)
    config = Config(attributes={"url": url.replace("://", "+psycopg://")})
    config.set_main_option("script_location", str(directory))
    return config


@on_postgres()
def test_a_migration_is_applied_once(sweep: sb.Sweep, tmp_path: Path) -> None:
    config = create_scripts(tmp_path, sweep.url("db"))
    command.upgrade(config, "create")
    sweep.act(lambda: command.upgrade(config, "head"))
    command.upgrade(config, "head")

    @sweep.eventually
    def price_is_in_cents() -> None:
        with psycopg.connect(sweep.url("db")) as database:
            assert database.execute("SELECT amount FROM prices").fetchall() == [(500,)]
