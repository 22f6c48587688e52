"""Each planted bug of an object store is reported as its own kind of anomaly."""

import re

import pytest
from msgspec.structs import replace

from splitbrain import Budget, Definite, ObjectPage, Undetermined
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.split import keys, parts
from splitbrain.checkers.split.choice import kind_for
from splitbrain.systems.prefixed_objects import PrefixedObjects
from splitbrain.workloads.object_store.traffic import traffic_estimate
from tests.workloads import sabotaged_store
from tests.workloads.object_methods import ObjectMethods
from tests.workloads.sabotaged_store import Session
from tests.workloads.test_sabotage import CATALOG
from tests.workloads.test_sabotage import run as run_on_store


def run(workload, rate_hz=200, **options):
    options = {"skip-requests": "list-large", "check-durability": False} | options
    return run_on_store(workload, "strict", options=options, rate_hz=rate_hz, time_limit_s=3)[0]


def ignoring(method, *names):
    async def bug(self, *arguments, **named):
        named |= {name: None for name in names if name in named}
        return await getattr(ObjectMethods, method)(self, *arguments, **named)

    return method, bug


def altering(method, alter):
    async def bug(self, *arguments, **named):
        result = await getattr(ObjectMethods, method)(self, *arguments, **named)
        return result and alter(result)

    return method, bug


def refusing(method, error):
    async def bug(self, *arguments, **named):
        if named.get("if_match"):
            raise error
        return await getattr(ObjectMethods, method)(self, *arguments, **named)

    return method, bug


def matches_missing(self, current, **conditions):
    if current is not None:
        ObjectMethods.require(self, current, **conditions)


async def checks_before_writing(self, key, stored, **conditions):
    self.require(await self.get(key), **conditions)
    await self.put(key, stored)


async def deletes_before_writing(self, key, stored):
    await self.put(key, None)
    await self.put(key, stored)


async def merges_metadata(self, key, body, metadata, **conditions):
    old = await self.get(key)
    merged = {**old.metadata, **metadata} if old else metadata
    return await self.store_body(key, body, merged, **conditions)


async def drops_empty(self, key, body, metadata, **conditions):
    return await self.store_body(key, body, metadata, **conditions) if body else "empty"


async def keeps_deleted(self, key):
    pass


async def keeps_directories(self, prefix, **named):
    page = await ObjectMethods.list_objects(self, prefix, **named)
    is_whole = not (named["page_size"] or named["start_after"])
    if is_whole and named["delimiter"] and f"{prefix}c/a" in self.store.versions:
        return replace(page, prefixes=sorted({*page.prefixes, f"{prefix}c/"}))
    return page


def reverse_objects(page):
    return replace(page, objects=page.objects[::-1])


def swap_blocks(stored):
    body = stored.body
    return replace(stored, body=body[4096:8192] + body[:4096] + body[8192:])


async def deletes(self, key, *_):
    await self.put(key, None)


async def stores_half(self, key, body, metadata):
    await self.store_body(key, body[: len(body) // 2], metadata)


async def empties(self, key, metadata):
    await self.store_body(key, b"", metadata)


async def keeps_both_parts(self, key, parts, metadata):
    return await self.upload_object(key, [*parts, parts[-1]], metadata)


async def ignores_sign(self, key, start):
    return await self.get_object(key, byte_range=(start, 2**30) if start >= 0 else (0, -start))


async def deletes_first(self, prefix, names):
    await self.delete_object(prefix + names[0])


async def ends_before_prefix(self, prefix, **named):
    if (named["start_after"] or prefix) < prefix:
        return ObjectPage(objects=[])
    return await ObjectMethods.list_objects(self, prefix, **named)


def hide_folders(page):
    return replace(page, objects=[each for each in page.objects if not each[0].endswith("/")])


DEEP_BUGS = [
    ("objects", "destructive-upload", ("upload_and_abort", deletes)),
    ("objects", "corrupt-object", ("copy_onto_itself", empties)),
    ("objects", "corrupt-object", ("upload_with_resends", keeps_both_parts)),
    ("objects", "corrupt-object", ("get_object_tail", ignores_sign)),
    ("objects", "corrupt-object", ("put_object", drops_empty)),
    ("listing", "stale-listing", ("delete_object_batch", deletes_first)),
    ("listing", "unlisted-object", ("list_objects", ends_before_prefix)),
    ("listing", "unlisted-object", altering("list_objects", hide_folders)),
]
BUGS = [
    *(pytest.param(*case, marks=pytest.mark.deep) for case in DEEP_BUGS),
    ("objects", "destructive-upload", ("put_object_partly", stores_half)),
    ("objects", "matched-missing-object", ("require", matches_missing)),
    ("objects", "condition-race", ("change", checks_before_writing)),
    ("objects", "ignored-put-condition", ignoring("put_object", "if_absent")),
    ("objects", "ignored-multipart-condition", ignoring("upload_object", "if_match")),
    ("objects", "ignored-copy-condition", ignoring("copy_object", "if_match")),
    ("objects", "ignored-delete-condition", ignoring("delete_object", "if_match")),
    ("objects", "ignored-read-condition", ignoring("head_object", "if_none_match")),
    ("objects", "corrupt-object", ignoring("get_object", "byte_range")),
    ("objects", "corrupt-object", altering("get_object", swap_blocks)),
    ("objects", "wrong-rejection", refusing("put_object", Definite("precondition-failed"))),
    ("objects", "corrupt-object", ("put_object", merges_metadata)),
    ("listing", "unlisted-object", ("put_object", drops_empty)),
    ("listing", "wrong-etag", altering("put_object", lambda etag: "constant")),
    ("listing", "unlisted-object", altering("list_objects", lambda p: replace(p, token=None))),
    ("listing", "unlisted-object", altering("list_objects", lambda p: replace(p, prefixes=()))),
    ("listing", "unlisted-during-overwrite", ("change", deletes_before_writing)),
    ("listing", "stale-listing", ("delete_object", keeps_deleted)),
    ("listing", "unsorted-listing", altering("list_objects", reverse_objects)),
    ("listing", "empty-prefix", ("list_objects", keeps_directories)),
    ("listing", "malformed-listing", ignoring("list_objects", "start_after")),
    ("listing", "malformed-listing", ignoring("list_objects", "page_size")),
    ("listing", "malformed-listing", ignoring("list_objects", "token")),
]


@pytest.mark.parametrize(("workload", "kind", "bug"), BUGS)
def test_a_planted_bug_has_its_own_kind(monkeypatch, workload, kind, bug):
    monkeypatch.setattr(Session, *bug)
    result = run(workload, keys=1)
    symptoms = {
        "stale-listing": {"empty-prefix"},
        "unlisted-object": {"unlisted-during-overwrite", "stale-listing"},
        "unlisted-during-overwrite": {"stale-listing"},
    }
    assert set(result.kinds) - symptoms.get(kind, set()) == {kind}, str(result)


def test_an_ignored_condition_does_not_hide_a_race(monkeypatch):
    monkeypatch.setattr(Session, *ignoring("delete_object", "if_match"))
    monkeypatch.setattr(Session, "change", checks_before_writing)
    assert set(run("objects", keys=1).kinds) == {"ignored-delete-condition", "condition-race"}


def test_the_verdict_names_unsupported_and_skipped_requests(monkeypatch):
    monkeypatch.setattr(Session, *refusing("delete_object", Definite("unsupported")))
    monkeypatch.delattr(ObjectMethods, "put_object_partly")
    result = run("objects", **{"skip-requests": "head,copy"})
    assert result.valid, str(result)
    gaps = "\n".join(unchecked(result.result))
    assert "are unsupported by the server: delete-if-match, put-cut" in gaps
    assert "skip-requests: copy, head, copy-onto-itself" in gaps
    assert "are never sent: version IDs" in gaps
    assert sum(op.error == "unsupported" for op in result.history) < 3


def test_a_rare_request_that_always_fails_prevents_a_verdict(monkeypatch):
    monkeypatch.setattr(Session, *refusing("delete_object", Undetermined("internal-error")))
    result = run("objects")
    assert result.verdict == "unknown"
    assert "always ended in an error: delete-if-match" in result.result.summary


@pytest.mark.parametrize(
    ("code", "text"), [("conflict", "conflict"), ("incomplete-body", "truncated body")]
)
def test_other_results_do_not_excuse_conflicts_or_truncated_bodies(monkeypatch, code, text):
    def fail_if_large(stored):
        if stored.size > 100 and stored.metadata.get("odd"):
            raise Definite(code)
        return stored

    monkeypatch.setattr(Session, *altering("get_object", fail_if_large))
    result = run("objects").result.checkers["objects"]
    assert (result.verdict, result.reason) == ("unknown", "unexplained-errors")
    assert text in result.summary


def test_a_limit_on_the_writes_to_each_key_is_valid(monkeypatch):
    written_s = {}

    async def throttle(self, key, stored, **conditions):
        if self.store.now() < written_s.get(key, -1) + 0.2:
            raise Definite("throttled")
        written_s[key] = self.store.now()
        await ObjectMethods.change(self, key, stored, **conditions)

    monkeypatch.setattr(Session, "change", throttle)
    result = run("objects")
    assert result.valid, str(result)
    assert "throttling: put" in str(result)


def test_a_store_may_promise_no_order(monkeypatch):
    unsorted = altering("list_objects", lambda p: replace(reverse_objects(p), is_sorted=False))
    monkeypatch.setattr(Session, *unsorted)
    result = run("listing", rate_hz=50)
    assert result.valid, str(result)
    assert "had no order to check" in str(result)


@pytest.mark.deep
def test_a_listing_must_not_end_after_a_thousand_keys(monkeypatch):
    limited = altering("list_objects", lambda page: replace(page, objects=page.objects[:1000]))
    monkeypatch.setattr(Session, *limited)
    result, _ = run_on_store("listing", "strict", rate_hz=200, time_limit_s=6)
    assert set(result.kinds) == {"unlisted-object"}


async def has_one_page(self, prefix, **named):
    if named["token"]:
        raise Definite("internal-error")
    return await ObjectMethods.list_objects(self, prefix, **named)


async def takes_one_part(self, key, parts, metadata, **conditions):
    if len(parts) > 1:
        raise Definite("internal-error")
    return await ObjectMethods.upload_object(self, key, parts, metadata, **conditions)


@pytest.mark.parametrize(
    ("workload", "kind", "bug"),
    [
        ("listing", "list-pages", ("list_objects", has_one_page)),
        ("objects", "several-parts", ("upload_object", takes_one_part)),
    ],
)
def test_small_requests_do_not_stand_for_large_ones(monkeypatch, workload, kind, bug):
    monkeypatch.setattr(Session, *bug)
    gaps = "\n".join(unchecked(run(workload).result))
    assert f"always ended in an error: {kind}" in gaps
    assert "in an error without any fault" in gaps


@pytest.mark.parametrize("workload", ["objects", "listing"])
def test_a_prefix_confines_every_request(monkeypatch, workload):
    def prefixed(*arguments):
        return PrefixedObjects(Session(*arguments), "run:")

    monkeypatch.setattr(sabotaged_store, "Session", prefixed)
    result, store = run_on_store(workload, "strict")
    assert result.valid, str(result)
    assert all(key.startswith("run:") for key in store.versions)


def test_the_estimate_is_close_to_the_bytes_of_a_run():
    result = run("objects", rate_hz=400, **{"object-bytes": 100_000})
    estimate = traffic_estimate(result.spec, CATALOG.workloads["objects"](result.spec))
    puts = [op for op in result.history if (op.type, op.f) == ("invoke", "put")]
    megabytes = sum(op.value["size"] for op in puts) / 1e6
    assert float(re.search(r"with (\S+) MB", estimate)[1]) == pytest.approx(megabytes, rel=0.4)


@pytest.mark.parametrize(
    ("workload", "bug"),
    [
        ("objects", refusing("delete_object", Definite("unsupported"))),
        ("objects", refusing("delete_object", Undetermined("internal-error"))),
        ("listing", ("delete_object", keeps_deleted)),
    ],
)
def test_a_check_in_parts_has_the_same_verdict_and_gaps(monkeypatch, workload, bug):
    monkeypatch.setattr(Session, *bug)
    result = run(workload, **{"ops-per-key-min": 20, "ops-per-key-max": 40})
    monkeypatch.setattr(parts, "BLOCK_EVENTS", 50)
    monkeypatch.setattr(keys, "BATCH_OPERATIONS", 10)
    checkers = CATALOG.workloads[workload](result.spec).checkers
    check = kind_for(checkers, {})(checkers, {}, Budget(), 60)
    check.add(list(result.history))
    split, whole = check.finish()[workload], result.result.checkers[workload]
    assert split.verdict == whole.verdict
    assert unchecked(split) == unchecked(whole) or whole.verdict == "invalid"


def test_a_hunt_on_endpoints_estimates_its_requests():
    pytest.importorskip("boto3")
    settings = {"system": "s3", "endpoints": "http://127.0.0.1/never-contacted", "rate": 10}
    (estimate,) = Target(["objects"], settings, CATALOG).traffic_estimates(100)
    assert re.search(r"about [12],\d{3} requests, with \S+ MB", estimate)
