"""django-taggit: if ``tags.set`` fails, the object has neither its old nor its new tags.

Cause: ``_TaggableManager.set`` removes and adds tags without a transaction, unlike the ``set`` of
Django's own related managers.
Fix: call it inside ``transaction.atomic``.
"""

from contextlib import nullcontext

import django_site
from case import IS_FIXED
from django.db import models, transaction
from django_site import request
from stacks import on_postgres

import splitbrain as sb

django_site.configure("django.contrib.contenttypes", "taggit")

# These modules require the settings.
from django.contrib.contenttypes.models import ContentType  # noqa: E402
from taggit.managers import TaggableManager  # noqa: E402


class Article(models.Model):
    tags = TaggableManager()

    class Meta:
        app_label = "taggit"


@on_postgres(setup=__file__)
def test_an_article_has_its_old_or_its_new_tags(sweep: sb.Sweep) -> None:
    django_site.connect(sweep.url("db"))
    ContentType.objects.clear_cache()  # the database has been reset
    article = Article.objects.create()
    article.tags.add("draft")

    def publish() -> None:
        with transaction.atomic() if IS_FIXED else nullcontext():
            article.tags.set(["published"])

    change = sweep.act(request(publish))

    @sweep.eventually
    def tags_are_intact() -> None:
        tags = list(article.tags.names())
        assert tags == ["published"] or (tags == ["draft"] and not change.ok)


if __name__ == "__main__":
    django_site.create_tables(Article)
