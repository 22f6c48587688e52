"""yoyo-migrations: after an interrupted ``apply``, the next one runs a migration again.

Cause: ``DatabaseBackend.apply_one`` commits the migration on one connection, and then marks it as
applied on another.
Fix: do both in one transaction.
"""

from pathlib import Path

import psycopg
from case import IS_FIXED
from stacks import on_postgres
from yoyo import get_backend, read_migrations
from yoyo.backends.base import DatabaseBackend
from yoyo.migrations import Migration

import splitbrain as sb


def apply_one(backend: DatabaseBackend, migration: Migration, force: bool = False) -> None:
    backend.ensure_internal_schema_updated()
    with backend.transaction():
        migration.process_steps(backend, "apply", force=force)
        backend.mark_one(migration)


if IS_FIXED:
    DatabaseBackend.apply_one = apply_one


def apply(url: str, directory: Path) -> None:
    # The documented recovery from an interruption is to break the lock.
    with get_backend(url.replace("postgresql:", "postgresql+psycopg:")) as backend:
        backend.break_lock()
        with backend.lock():
            backend.apply_migrations(backend.to_apply(read_migrations(str(directory))))


@on_postgres()
def test_a_migration_is_applied_once(sweep: sb.Sweep, tmp_path: Path) -> None:
    url = sweep.url("db")
    (tmp_path / "1.sql").write_text("CREATE TABLE prices AS SELECT 5 AS amount")
    apply(url, tmp_path)
    (tmp_path / "2.sql").write_text("UPDATE prices SET amount = amount * 100")
    sweep.act(lambda: apply(url, tmp_path))
    apply(url, tmp_path)

    @sweep.eventually
    def price_is_in_cents() -> None:
        with psycopg.connect(url) as database:
            assert database.execute("SELECT amount FROM prices").fetchall() == [(500,)]
