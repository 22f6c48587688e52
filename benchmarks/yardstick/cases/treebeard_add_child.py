"""django-treebeard 4.8.0: if ``add_child`` fails, the parent counts a child that does not exist.

Cause: ``MP_AddChildHandler.process`` updates the parent and inserts the child without a transaction.
That release advises its callers to use transactions. The maintainers have since added them, as the
fix for https://github.com/django-treebeard/django-treebeard/issues/220.
Fix: the release in requirements.txt, whose methods are atomic.
"""

import django_site
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure("treebeard")

from treebeard.mp_tree import MP_Node  # noqa: E402 - it requires the settings


class Category(MP_Node):
    class Meta:
        app_label = "treebeard"


@on_postgres(setup=__file__)
def test_a_parent_counts_its_children(sweep: sb.Sweep) -> None:
    django_site.connect(sweep.url("db"))
    root = Category.add_root()
    addition = sweep.act(request(root.add_child))

    @sweep.eventually
    def count_is_right() -> None:
        children = Category.objects.filter(depth=2).count()
        assert Category.objects.get(depth=1).numchild == children
        assert children == 1 or not addition.ok


if __name__ == "__main__":
    django_site.create_tables(Category)
