import pytest

import splitbrain as sb
from splitbrain.errors import HarnessError
from tests.systems.simulated.store import AsyncStore, MistakenStore, NoisyStore, Store


def run(workload, system, tmp_path, *, is_broken=False, options=None):
    system = system()
    system.is_broken = is_broken
    return sb.run(
        workload,
        system=system,
        on="sim",
        nodes=1,
        time_limit=2,
        rate=60,
        seed=1,
        options=options or {},
        results_dir=tmp_path,
    )


@pytest.mark.parametrize("is_broken", [False, True])
@pytest.mark.parametrize(
    ("workload", "system"),
    [
        ("append", Store),
        ("append", AsyncStore),
        ("watch", Store),
        ("watch", AsyncStore),
        ("queue", Store),
        ("lock", Store),
    ],
)
def test_each_vocabulary_detects_only_the_broken_store(workload, system, is_broken, tmp_path):
    assert run(workload, system, tmp_path, is_broken=is_broken).verdict == (
        "invalid" if is_broken else "valid"
    )


def test_a_watch_that_is_cancelled_during_a_request_gets_a_new_client(tmp_path):
    assert run("watch", AsyncStore, tmp_path, options={"reconnect-share": 0.5}).valid


def test_revisions_and_client_bugs_reach_the_history(tmp_path):
    history = run("register", MistakenStore, tmp_path).history
    notes = {str(op.ext) for op in history if op.ext}
    assert any("revision" in note for note in notes)
    assert any("store.py" in note and "KeyError: 'valeu'" in note for note in notes)


def test_a_client_can_print_write_files_and_block_in_its_finalizer(tmp_path):
    result = run("register", NoisyStore, tmp_path)
    assert result.verdict == "valid"
    log = (result.directory / "logs/client.log").read_text()
    assert " writing 1\n" in log
    assert " slow write\n" in log


def test_class_that_is_local_to_a_function_is_rejected_with_advice(tmp_path):
    class Local(Store):
        pass

    with pytest.raises(HarnessError, match="top level of a module"):
        run("register", Local, tmp_path)
