"""`replay` runs only the commands that a sweep stores."""

import pytest
from click.testing import CliRunner

from splitbrain.commands.replay import command
from splitbrain.errors import RequestError
from splitbrain.results.sweeps import SweepRecord, write_sweep
from splitbrain.sweeps.replay import repetition_of


@pytest.mark.parametrize(
    "stored",
    [
        "echo --attempt none",
        "splitbrain prune --attempt none",
        "splitbrain sweep --act true --check true",
        "pytest a.py::test",
        "pytest --basetemp=a::b --splitbrain-attempt=none",
        "pytest a.py::test --basetemp=a --splitbrain-attempt=none",
        "pytest a.py::test --splitbrain-attempt=none; echo",
        "pytest 'a.py::test",
    ],
)
def test_other_commands_are_rejected(tmp_path, stored):
    write_sweep(tmp_path, SweepRecord(name="test", failure=1, repeat_command=stored))
    with pytest.raises(RequestError, match="command"):
        repetition_of(tmp_path)


@pytest.mark.parametrize("flag", ["--pdb=n1@1", "--load=plugin.py"])
def test_the_flags_for_runs_are_rejected(tmp_path, flag):
    write_sweep(tmp_path, SweepRecord(name="test"))
    result = CliRunner().invoke(command, [str(tmp_path), flag])
    assert str(result.exception).startswith(flag.partition("=")[0])
