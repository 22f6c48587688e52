"""django-ordered-model: if moving an item up fails, two items have the same position.

Cause: ``OrderedModelBase.swap`` saves the two rows without a transaction.
Fix: call it inside ``transaction.atomic``.
"""

from contextlib import nullcontext

import django_site
from case import IS_FIXED
from django.db import transaction
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure("ordered_model")

from ordered_model.models import OrderedModel  # noqa: E402 - it requires the settings


class Item(OrderedModel):
    class Meta(OrderedModel.Meta):
        app_label = "ordered_model"


@on_postgres(setup=__file__)
def test_positions_are_distinct(sweep: sb.Sweep) -> None:
    django_site.connect(sweep.url("db"))
    Item.objects.create()
    second = Item.objects.create()

    def move_up() -> None:
        with transaction.atomic() if IS_FIXED else nullcontext():
            second.up()

    move = sweep.act(request(move_up))

    @sweep.eventually
    def positions_are_distinct() -> None:
        assert [item.order for item in Item.objects.all()] == [0, 1]
        assert Item.objects.first() == second or not move.ok


if __name__ == "__main__":
    django_site.create_tables(Item)
