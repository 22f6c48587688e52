"""Differences between versions and builds of Python. ``.ci/elsewhere`` uses the newer ones."""

import ast
import sys
import sysconfig
from pathlib import Path

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.errors import CannotError, Unsupported
from splitbrain.runner.catalog import builtin
from splitbrain.runner.doctor import diagnose, summarize
from splitbrain.substrates.sim import SimSubstrate
from splitbrain.substrates.sim.python import support
from tests.substrates.sim.python.programs import run_program

EXAMPLE = Path(__file__).parents[4] / "examples/replicated_register/replicated_register.py"


def since(minor):
    return pytest.mark.skipif(sys.version_info < (3, minor), reason=f"new in Python 3.{minor}")


@pytest.fixture(params=["future", "free-threaded"])
def unsupported_python(request, monkeypatch):
    """Pretend to be a Python that the simulator does not support, and return part of the reason."""
    if request.param == "future":
        monkeypatch.setattr(support, "_NEWEST", (3, sys.version_info.minor - 1))
        return f"not 3.{sys.version_info.minor}"
    monkeypatch.setitem(sysconfig.get_config_vars(), "Py_GIL_DISABLED", 1)
    return "not a free-threaded build"


def test_unsupported_python_is_an_error_that_pytest_does_not_skip(unsupported_python):
    with pytest.raises(CannotError, match=unsupported_python) as caught:
        sb.run(
            "register", system="replicated-register", load=[EXAMPLE], on="sim", results_dir=None
        )
    assert not isinstance(caught.value, Unsupported)


def test_python_that_cannot_start_the_simulator_is_an_error_that_pytest_does_not_skip(
    monkeypatch,
):
    monkeypatch.setenv("PYTHONHOME", "/missing")
    with pytest.raises(CannotError, match="the simulator cannot start with") as caught:
        run_program("", options={"sim-hash-seed": 31415})  # no other test has this zygote
    assert not isinstance(caught.value, Unsupported)


def test_doctor_reports_an_unsupported_python(unsupported_python):
    rows = diagnose(replace(builtin(), systems={}, substrates={"sim": SimSubstrate}))
    (row,) = (row for row in rows if row[0] == "sim: Python programs")
    assert row[1] == "no"
    assert unsupported_python in row[2]
    assert "  sim         minitikv, but not Python programs" in "\n".join(summarize(rows))


def test_each_thread_has_its_own_current_task():
    program = """
    import asyncio, threading, time

    async def work():
        task = asyncio.current_task()
        for _ in range(5):
            time.sleep(0.01)
            assert asyncio.current_task() is task
            await asyncio.sleep(0)
        print(asyncio.all_tasks() == {task})

    for _ in range(3):
        threading.Thread(target=lambda: asyncio.run(work())).start()
    """
    assert run_program(program) == ["True"] * 3


def test_no_standard_module_keeps_a_function_that_was_replaced():
    """A module that is imported before the replacements are installed could bypass them."""
    program = """
    import posix, sys, types

    def is_real(value):
        if not isinstance(value, types.BuiltinFunctionType) or not hasattr(value.__self__, "__spec__"):
            return False
        owner = sys.modules["os" if value.__self__ is posix else value.__self__.__name__]
        return getattr(owner, value.__name__, value) is not value

    for name, module in list(sys.modules.items()):
        if module and name in sys.stdlib_module_names and name not in ("posix", "_io"):
            for attribute, value in list(vars(module).items()):
                if is_real(value):
                    print(name, attribute)
    """
    assert run_program(program) == []


def test_cloning_a_file_fails_so_that_its_data_is_copied():
    program = """
    import errno, fcntl
    with open("data/copy", "wb") as copy:
        try:
            fcntl.ioctl(copy, 0x40049409, -1)
        except OSError as error:
            print(error.errno == errno.EOPNOTSUPP)
    """
    assert run_program(program) == ["True"]


@since(13)
def test_subinterpreter_stops_the_run():
    with pytest.raises(Unsupported, match=r"created a subinterpreter at .*main\.py:1"):
        run_program("import _interpreters; _interpreters.create()")


@since(14)
def test_default_start_method_of_multiprocessing_is_an_error_that_pytest_does_not_skip():
    with pytest.raises(CannotError, match='Select the start method "fork"') as caught:
        run_program("import multiprocessing; multiprocessing.Process(target=print).start()")
    assert not isinstance(caught.value, Unsupported)


@since(14)
def test_new_uuids_depend_only_on_the_seed():
    program = "import uuid; print(uuid.uuid6()); print(uuid.uuid7()); print(uuid.uuid8())"
    first = run_program(program)
    assert first == run_program(program)
    assert len({*first, *run_program(program, seed=2)}) == 6


@since(15)
def test_threads_can_use_a_lazy_import_that_is_in_progress():
    program = """
    import pathlib, sys, threading
    pathlib.Path("data/slow.py").write_text("import time; time.sleep(1); value = 7")
    sys.path.append("data")
    lazy import slow
    lazy from slow import value

    for use in [lambda: print(slow.value), lambda: print(value)] * 2:
        threading.Thread(target=use).start()
    """
    assert run_program(program) == ["7"] * 4


@since(15)
def test_comprehensions_that_unpack_keep_their_meaning():
    program = """
    rows = [{1: 2, 3: 4}, {}, {5: 6}]
    print(([*row for row in rows], {*row for row in rows}, {**row for row in rows}))
    """
    (line,) = run_program(program)
    assert ast.literal_eval(line) == ([1, 3, 5], {1, 3, 5}, {1: 2, 3: 4, 5: 6})
