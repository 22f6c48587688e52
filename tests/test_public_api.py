"""The public API is exactly the listed names, and is sufficient for the docs and for plugins."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

import splitbrain
from splitbrain.runner.catalog import builtin
from splitbrain.skeletons.writer import write_system

ROOT = Path(__file__).parents[1]
SOURCE = Path(splitbrain.__file__).parent
PLUGIN = Path(__file__).with_name("public_plugin.py")

PUBLIC = {
    "splitbrain": """
        ANY Agreement Anomaly Budget CannotError Checker Definite Dialect Fault
        DriverOptions proxied together
        Compacted WatchBatch WatchEvent WatchStart report_revision always sometimes
        FaultInjector Harm HarnessError History Injection KvClient Limit LinearizableChecker
        ObjectPage StoredObject Observation Op Play sequence Service Stack Sweep
        Note Statement FaultWording
        Options CoveragePoint Program Proof RequestError Result RunResult SequentialObject
        Shape Step Stream Taken TestSpec Undecodable Undetermined Unsupported
        Versioned Workload __version__ bundled check fault kv_ops maintenance operation option outcome
        checker_scope
        run stand_in
        SystemUnderTest Deployment Server Driver Timeouts FaultModel Variations OnlyIf Setting
        SqlDatabase SqlDeployment StandardOptions Node Links Testbed RunContext Installation
        Endpoint split_address decode_value CallThread Grpc end_tasks Txn TxnOptions Footprint
        HostError NotInstalled install_hint
        encode_value undetermined_after_retry OTHER_VERSION reads_own_node may_have_fault Evidence
        op_timeout_of GO_DURATION_UNITS QUERY_TIMEOUT_S protocols
    """,
    "splitbrain.protocols": """
        AppliedSettings Cleanup Initialization JoiningProgram Launch LeaderCheck LeaderTransfer
        Leaders Membership Namespace Preflight Readiness SavedData ServerSettings ServerTime
        ServerVersion Sessions Startup ReplicaContents
    """,
    "splitbrain.generators": """
        Context Emit Generator PENDING Promise Random any_of cache clients concat
        concurrency_limit concurrent_keys cycle cycle_times delay each_process each_thread f_map
        filter flip_flop imperfect instant invocations lazily lift limit log map mix nemesis
        on_threads on_update once perfect perfect_info phases process_limit repeat reserve
        sequential_keys shortest_any simulate sleep stagger synchronize then time_limit trace
        until_ok
    """,
    "splitbrain.cluster": "Client ClientOptions Tls TxnOptions connect",
}


@pytest.mark.parametrize("name", PUBLIC)
def test_the_public_names_are_exactly_these(name: str) -> None:
    module = import_module(name)
    assert sorted(module.__all__) == sorted(PUBLIC[name].split())
    assert all(hasattr(module, each) for each in module.__all__)


def test_no_other_module_has_a_list_of_exports() -> None:
    files = [
        path.relative_to(SOURCE).as_posix()
        for path in sorted(SOURCE.rglob("*.py"))
        if re.search(r"^__all__\b", path.read_text(), re.MULTILINE)
    ]
    assert files == ["__init__.py", "cluster/__init__.py", "generators.py", "protocols.py"]


@pytest.mark.parametrize("name", ["splitbrain", "splitbrain.cluster"])
def test_type_checkers_see_the_objects_that_are_loaded_lazily(name: str) -> None:
    module = import_module(name)
    tree = ast.parse(Path(module.__file__).read_text())
    (block,) = (node for node in tree.body if isinstance(node, ast.If))
    homes = {alias.name: node.module for node in block.body for alias in node.names}
    assert homes == module._HOMES
    assert homes.keys() == set(module.__all__) - {"__version__"}


def test_importing_the_package_loads_no_submodules() -> None:
    code = "import sys, splitbrain; print(*(m for m in sys.modules if 'splitbrain' in m))"
    # Without the site directory, an import of any dependency fails.
    output = subprocess.check_output([sys.executable, "-S", "-c", code], cwd=SOURCE.parent)
    assert output == b"splitbrain\n"


def internal_names(text: str) -> Iterator[str]:
    """Yield the internal names that a text imports from splitbrain or accesses through ``sb``."""
    imports = r"\bfrom (splitbrain[\w.]*) import (\([^)]*\)|[\w*]+(?: as \w+)?(?:, \w+)*)"
    used = [
        (module, name.split()[0])
        for module, names in re.findall(imports, text)
        for name in names.strip("()\n ,").split(",")
    ]
    used += [
        (module, "*") for module in re.findall(r"(?<!\w )\bimport (splitbrain[\w.]*)", text)
    ]
    used += [("splitbrain", name) for name in re.findall(r"\bsb\.(\w+)", text)]
    for module, name in used:
        is_public = module in PUBLIC and name in ("*", *PUBLIC[module].split())
        if not is_public and f"{module}.{name}" not in PUBLIC:
            yield f"{module}.{name}"


def test_documentation_and_generated_plugins_import_only_public_names(tmp_path: Path) -> None:
    sample = (
        "import splitbrain.cli\nfrom splitbrain import Op, cli\nfrom splitbrain.cli import main"
    )
    assert len(list(internal_names(sample))) == 3
    for number in range(4):
        write_system(
            f"mine{number}", tmp_path, builtin(), endpoints=number > 1, sql=number % 2 == 1
        )
    files = [
        ROOT / "README.md",
        PLUGIN,
        SOURCE / "systems/nats.py",
        SOURCE / "systems/zookeeper.py",
    ]
    for directory in (ROOT / "docs", ROOT / "examples", tmp_path):
        files += [
            path for path in directory.rglob("*") if path.suffix in (".md", ".py", ".yml")
        ]
    assert [
        (path.name, name) for path in files for name in internal_names(path.read_text())
    ] == []


def run_auction(store: Path | None, **options: object) -> splitbrain.RunResult:
    return splitbrain.run(
        "bidding",
        load=PLUGIN,
        system="auction",
        on="sim",
        nodes=1,
        nemesis="recess",
        nemesis_interval=1,
        time_limit=6,
        seed=1,
        options=options,
        results_dir=store,
    )


def test_a_plugin_of_every_kind_needs_only_the_public_api(tmp_path: Path) -> None:
    result = run_auction(tmp_path, **{"highest-bid": 50})
    assert result.verdict == "valid", str(result)
    assert max(op.value for op in result.history if op.f == "bid") == 50
    assert {"start-recess", "stop-recess"} <= {op.f for op in result.history}
    assert splitbrain.check(result.history, model="highest-bid", load=PLUGIN).verdict == "valid"

    result = run_auction(None, **{"last-bid-wins": True})
    assert "retreat" in result.kinds
    assert (
        splitbrain.check(result.history, model="highest-bid", load=PLUGIN).verdict == "invalid"
    )

    with pytest.raises(
        splitbrain.RequestError, match="option highest-bid: expected an integer from 1"
    ):
        run_auction(None, **{"highest-bid": 0})


def test_an_unknown_bundled_name_is_rejected() -> None:
    with pytest.raises(splitbrain.RequestError, match="register"):
        splitbrain.bundled("workload", "regitser")
    with pytest.raises(splitbrain.RequestError, match="workload"):
        splitbrain.bundled("workloads", "register")
