"""Django: an interrupted ``migrate`` can fail from then on, because a table already exists.

Cause: if a migration has deferred SQL, as for an index, ``MigrationExecutor.apply_migration`` records
it only after its transaction has committed.
Fix: one transaction around the method, which PostgreSQL allows.
"""

import django_site
from case import IS_FIXED
from django.db import ProgrammingError, connection, migrations, models, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure()

if IS_FIXED:
    MigrationExecutor.apply_migration = transaction.atomic(MigrationExecutor.apply_migration)


class CreateOrders(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Order",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("customer", models.IntegerField(db_index=True)),
            ],
        ),
    )


def migrate() -> None:
    """Do what the command ``migrate`` does for one migration."""
    executor = MigrationExecutor(connection)
    executor.recorder.ensure_schema()
    if ("shop", "0001") not in executor.recorder.applied_migrations():
        executor.apply_migration(ProjectState(), CreateOrders("0001", "shop"))


@on_postgres()
def test_a_migration_can_be_repeated(sweep: sb.Sweep) -> None:
    django_site.connect(sweep.url("db"))
    sweep.act(request(migrate))
    try:
        migrate()
    except ProgrammingError as error:
        raise AssertionError(f"the second migrate failed: {error}") from error
    assert "shop_order" in connection.introspection.table_names()
