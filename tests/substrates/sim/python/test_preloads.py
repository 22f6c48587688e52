"""Only libraries whose import is independent of the node are preloaded."""

import pytest

from splitbrain.errors import Unsupported
from splitbrain.substrates.sim.python.preloads import observing_imports
from tests.substrates.sim.python.programs import run_program

# No fingerprint includes the default value of an argument.
LIBRARIES = {
    "plain": "import os\nIS_SAFE = 'UNSET' in os.environ",
    "reads_variable": "import os\ndef mode(it=os.getenv('MODE')): return it",
    "dependent": "import reads_variable",
    "draws": "import uuid\ndef name(it=uuid.uuid4()): return it",
    "reads_clock": "import time\ndef start(it=time.time()): return it",
    "reads_pid": "import os\ndef owner(it=os.getpid()): return it",
    "prints": "print('hello')",
    "configured": "import plain\nclass Log: syncs = plain.IS_SAFE",
    "imports_program": "try: import settings\nexcept ImportError: pass\nelse: del settings",
    "starts_thread": "import threading\nthreading.Thread(target=int).start()",
    "sleeps": "import time\ntry: time.sleep(1)\nexcept Exception: pass",
    "last": "import multiprocessing\nMISSING = str(object())",
}
PROGRAM = f"""
import os, plain
os.environ["MODE"], plain.IS_SAFE = "fast", True
open("config/settings.py", "w").close()
__import__("importlib").invalidate_caches()
import {", ".join(LIBRARIES)}
"""


@pytest.fixture(autouse=True)
def _libraries(tmp_path, monkeypatch):
    (directory := tmp_path / "site-packages").mkdir()
    for name, source in LIBRARIES.items():
        (directory / f"{name}.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(directory))


def test_a_library_that_depends_on_its_node_is_not_preloaded():
    with observing_imports() as imports:
        assert run_program(PROGRAM) == ["hello"]
    assert [name for name in imports.preloads() if name in LIBRARIES] == ["plain", "last"]


def test_a_variable_that_a_preloaded_library_missed_stops_the_run():
    with pytest.raises(Unsupported, match="MODE, which reads_variable has already read"):
        run_program(PROGRAM, options={"sim-preload": "reads_variable"})
