"""Descriptions in `splitbrain list` keep the spelling of product names."""

from __future__ import annotations

from splitbrain.commands.listing import listing
from splitbrain.runner import catalog


def test_product_names_keep_their_capitals() -> None:
    first_words = {
        row[0]: row[1].split()[0].rstrip(":,") for row in listing("systems", catalog.builtin())
    }
    names = ("postgres", "mariadb", "redis", "valkey", "minitikv")
    assert [first_words[name] for name in names] == [
        "PostgreSQL", "MariaDB", "Redis", "Valkey", "the",
    ]  # fmt: skip
