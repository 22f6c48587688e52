"""The catalog, and plugin files, whose errors are reported with the file and line."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from splitbrain.contracts.capabilities import takes_endpoints
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import PluginError, RequestError, Unsupported
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.resolve import resolve

CATALOG = catalogs.builtin()


def spec(**changes: object) -> TestSpec:
    return TestSpec(**{"workload": "register", "substrate": "sim", **changes})  # type: ignore[arg-type]


def test_every_catalog_entry_can_be_created() -> None:
    for workload in CATALOG.workloads:
        for substrate in ("sim", "local", "docker"):  # ssh needs hosts
            for system in CATALOG.systems:
                runs_anywhere = not takes_endpoints(CATALOG.systems[system])
                runs_anywhere &= system not in (
                    "maelstrom",
                    "nats",
                    "zookeeper",
                )  # these need external programs
                if not is_offered(workload, system) or not runs_anywhere:
                    continue
                test = resolve(
                    spec(workload=workload, substrate=substrate, system=system), CATALOG
                )
                assert test.workload.name == workload
                assert test.substrate.name == substrate
                assert test.system.name == system
                assert not test.outside
    for model in CATALOG.models.values():
        assert callable(model().check)


def is_offered(workload: str, system: str) -> bool:
    """Return whether the system supports the workload. If not, check that the error says so."""
    needed_workload = catalogs.make_workload(spec(workload=workload), CATALOG)
    vocabularies, needed = CATALOG.systems[system]().vocabularies, needed_workload.vocabulary
    if needed in vocabularies:
        needed = needed_workload.extension or needed
    if {needed, workload} & vocabularies:
        return True
    if workload == "kafka":  # the error recommends its own vocabulary instead of ``rpc``
        needed = "kafka"
    message = (
        f"{system} does not support the workload '{workload}', which needs "
        f"'{needed}' operations"
    )
    with pytest.raises(Unsupported, match=message) as caught:
        resolve(spec(workload=workload, system=system), CATALOG)
    assert caught.value.exit_code == 4
    return False


@pytest.mark.parametrize("name", sorted(catalogs.COMMON_CHECKERS))
def test_workload_cannot_use_a_reserved_checker_name(name: str) -> None:
    def make_workload(spec: TestSpec) -> Workload:
        workload = catalogs.make_workload(
            msgspec.structs.replace(spec, workload="register"), CATALOG
        )
        return msgspec.structs.replace(
            workload, checkers={name: workload.checkers["linearizable"]}
        )

    catalog = msgspec.structs.replace(
        CATALOG, workloads={**CATALOG.workloads, "mine": make_workload}
    )
    with pytest.raises(
        RequestError, match=f"a checker named '{name}', but that name is reserved"
    ):
        resolve(spec(workload="mine"), catalog)


def test_a_recorded_run_keeps_locks_that_are_made_of_transactions() -> None:
    new = spec(
        workload="lock", system="redis", substrate="local", options={"endpoints": "redis://h"}
    )
    assert resolve(new, CATALOG).workload.vocabulary == "lock"
    recorded = msgspec.structs.replace(new, vocabulary="txn")
    assert resolve(recorded, CATALOG).workload.vocabulary == "txn"


@pytest.mark.parametrize(
    "name", sorted(bundled_faults().nemeses)
)  # without maintenance actions
def test_every_fault_is_supported_on_some_substrate(name: str) -> None:
    kinds = CATALOG.nemeses[name]
    if name in ("lost-reply", "late-request", "upgrade"):  # these need real servers
        fault, system = bundled_faults().nemeses[name], CATALOG.systems["etcd"]()
        real_spec = spec(substrate="local", options={"upgrade-binaries": "/new"})
        assert fault.missing(real_spec, system) is None
        return
    if name.endswith(("-patroni", "-postgres", "-etcd")):
        fault, system = bundled_faults().nemeses[name], CATALOG.systems["patroni"]()
        assert fault.missing(spec(substrate="netns"), system) is None
        return
    if name in ("delete", "evict"):
        fault, system = bundled_faults().nemeses[name], CATALOG.systems["etcd"]()
        pods_spec = spec(substrate="kubernetes")
        assert fault.missing(pods_spec, system) is None
        assert not CATALOG.substrates["kubernetes"]().why_not(pods_spec, name)
        return
    if not kinds:  # an admin action of the system
        is_change_members = name == "change-members"
        options = {} if is_change_members else {"replicas": 3, "spares": 1}
        workload = "kv" if is_change_members else "append"
        action_spec = spec(workload=workload, nemesis=(name,), options=options)
        assert resolve(action_spec, CATALOG).packages
        return
    tests = [
        resolve(spec(nemesis=(name,), substrate=substrate), CATALOG)
        for substrate in ("sim", "docker")
        if kinds & CATALOG.substrates[substrate]().supports
    ]
    if not tests:
        pytest.skip(f"{name} needs a Docker engine")
    assert all(kinds & test.faults for test in tests)


def test_partly_supported_nemesis_injects_its_supported_faults() -> None:
    test = resolve(spec(substrate="local", nemesis=("network",)), CATALOG)
    assert Fault.DELAY in test.faults
    assert Fault.LOSS not in test.faults


def test_system_without_the_workload_vocabulary_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "plug.py"
    path.write_text(
        "from splitbrain.systems.minitikv.system import MinitikvSystem\n"
        "class Logs(MinitikvSystem):\n"
        "    name = 'logs'\n"
        "    vocabularies = frozenset({'log'})\n"
        "SYSTEMS = {'logs': Logs}\n"
    )
    catalog = catalogs.load([str(path)], CATALOG)
    with pytest.raises(
        Unsupported, match="logs does not support the workload 'register', which needs 'kv'"
    ):
        resolve(spec(system="logs"), catalog)


def test_plugin_may_list_the_builtin_options_that_it_inherits(tmp_path: Path) -> None:
    path = tmp_path / "plug.py"
    path.write_text(
        "import splitbrain as sb\n"
        "class Mine(sb.StandardOptions, owner='mine'):\n"
        "    colour: str = sb.option('red', 'The colour.')\n"
        "    lease_s = 7\n"
        "OPTIONS = Mine.declarations()\n"
    )
    assert catalogs.load([str(path)], CATALOG).plugin_options == {"colour"}


def test_system_that_is_not_a_system_under_test_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "plug.py"
    path.write_text(
        "class Duck:\n"
        "    name, vocabularies = 'duck', frozenset({'kv'})\n"
        "    async def start(self, spec, testbed): ...\n"
        "SYSTEMS = {'duck': Duck}\n"
    )
    catalog = catalogs.load([str(path)], CATALOG)
    with pytest.raises(RequestError, match=r"Duck .*plug.py.* is not a system. Derive"):
        resolve(spec(system="duck"), catalog)
    with pytest.raises(RequestError, match="is not a system"):
        catalogs.standalone_systems(catalog)


def test_loading_a_plugin_does_not_modify_the_original_catalog(tmp_path: Path) -> None:
    path = tmp_path / "plug.py"
    path.write_text(
        "from splitbrain.workloads.register import register\n"
        "WORKLOADS = {'mine': register}\n"
        "OPTIONS = {'colour': 'of nothing'}\n"
    )
    catalog = catalogs.load([str(path)], CATALOG)
    assert set(catalog.workloads) == {*CATALOG.workloads, "mine"}
    assert "mine" not in CATALOG.workloads
    resolve(spec(workload="mine", options={"colour": "red"}), catalog)


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("x = 1\ndef f(:\n", 2, "syntax error: invalid syntax"),
        ("x = 1\n\nimport no_such_module_here\n", 3, "ModuleNotFoundError: No module named"),
        ("def f():\n    return 1 / 0\nf()\n", 2, "ZeroDivisionError: division by zero"),
        ("raise SystemExit(0)\n", 1, "SystemExit: 0"),
        ("x = 1\nWORKLOADS = ['mine']\n", 2, "WORKLOADS table must be a mapping, not list"),
        ("\nSYSTEMS = {'mine': 3}\n", 2, "SYSTEMS['mine'] is not callable"),
        ("WORKLOADS = {'a/../b': print}\n", 1, "invalid name 'a/../b' in WORKLOADS"),
        ("WORKLOADS = {'latest': print}\n", 1, "invalid name 'latest' in WORKLOADS"),
        ("WORKLOADS = {3: print}\n", 1, "invalid name 3 in WORKLOADS"),
        ("\nNEMESES = {'mine': print}\n", 2, "NEMESES['mine'] is not a fault"),
        (
            "class Family:\n    faults = frozenset({'x'})\nNEMESES = {'x': Family}\n",
            3,
            "NEMESES['x'] is not a fault",
        ),
        (
            "import splitbrain as sb\nsb.fault('x', hurt=print, mend=print, seen=print)\n",
            2,
            "unexpected keyword argument 'hurt'",
        ),
        ("import splitbrain as sb\nclass A(sb.ProgramSystem): ...\n", 2, "'ProgramSystem'"),
        ("import splitbrain as sb\nsb.bundled('system', 'etcd')\n", 2, "kind 'system'"),
        ("\nOPTIONS = {'level': 'Mine.'}\n", 2, "'level', which is the name of a built-in"),
        ("OPTIONS = {'attempts': 'Mine.'}\n", 1, "'attempts', which is the name of a built-in"),
        ("OPTIONS = {'replicas': 'Mine.'}\n", 1, "'replicas', which is the name of a built-in"),
    ],
)
def test_plugin_error_names_the_file_and_line(
    text: str, line: int, message: str, tmp_path: Path
) -> None:
    path = tmp_path / "plug.py"
    path.write_text(text)
    with pytest.raises(PluginError) as caught:
        catalogs.load([str(path)], CATALOG)
    assert str(caught.value).startswith(f"{path}:{line}: ")
    assert message in str(caught.value)
    assert caught.value.exit_code == 2


def test_error_in_an_imported_file_is_reported_at_the_import(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "wrong_helper.py").write_text("\n\nx = = 2\n")
    path = tmp_path / "plug.py"
    path.write_text("x = 1\nimport wrong_helper\n")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(PluginError, match=r"plug.py:2: syntax error in .*wrong_helper.py:3"):
        catalogs.load([str(path)], CATALOG)


def test_factory_error_names_the_file_and_line(tmp_path: Path) -> None:
    path = tmp_path / "plug.py"
    path.write_text(
        "def mine(spec):\n    return spec.no_such_thing\n\nWORKLOADS = {'mine': mine}\n"
    )
    catalog = catalogs.load([str(path)], CATALOG)
    with pytest.raises(
        PluginError, match=r"plug.py:2: cannot create workload 'mine': Attribute"
    ):
        resolve(spec(workload="mine", load=(str(path),)), catalog)


@pytest.mark.parametrize("name", ["nowhere.py", "."])
def test_missing_plugin_file_is_reported(name: str, tmp_path: Path) -> None:
    with pytest.raises(PluginError, match="no such file; --load expects a Python file"):
        catalogs.load([str(tmp_path / name)], CATALOG)


def test_non_python_plugin_file_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "plug.txt"
    path.write_text("WORKLOADS = {}\n")
    with pytest.raises(PluginError, match="not a Python file"):
        catalogs.load([str(path)], CATALOG)
