"""walrus: if ``Model.save`` fails, the existing record is lost.

Cause: ``save`` deletes the record and writes it again, without a transaction.
Fix: overwrite the fields with one HSET, which suffices for a model without secondary indexes.
"""

import walrus
from case import IS_FIXED
from stacks import on_redis

import splitbrain as sb


@on_redis()
def test_an_update_keeps_the_record(sweep: sb.Sweep) -> None:
    class User(walrus.Model):
        __database__ = walrus.Database.from_url(sweep.url("redis"))
        name = walrus.TextField(primary_key=True)
        role = walrus.TextField()

    user = User.create(name="ada", role="guest")
    user.role = "admin"

    def overwrite() -> None:
        user.to_hash().update(user._get_data_dict())

    update = sweep.act(overwrite if IS_FIXED else user.save)

    @sweep.eventually
    def record_exists() -> None:
        roles = [stored.role for stored in User.all()]
        assert roles == ["admin"] or (roles == ["guest"] and not update.ok)
