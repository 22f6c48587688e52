"""Which call sites the changes in a real repository touch."""

import os
import shutil
import subprocess

import pytest

from splitbrain.sweeps.suite.changes import Changes
from splitbrain.sweeps.suite.messages import Site
from splitbrain.sweeps.suite.repository import Repository

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")

FILES = {
    "src/shop/orders.py": """\
from shop import DELAY as WAIT
from shop.errors import Guard, is_temporary

TRIES = 1

def pay():
    for _ in range(TRIES):
        db.call("pay")
        back_off()

def back_off():
    sleep(WAIT)

@atomic
def ship():
    with Guard():
        db.call("ship")

class Cart(Model):
    def add(self):
        db.call("add")

    def clear(self):
        db.call("clear", is_temporary)
""",
    "src/shop/errors.py": """\
def is_temporary(error):
    return False

class Guard:
    def __exit__(self, *_):
        return None
""",
    "src/shop/__init__.py": "from .limits import _SECONDS as DELAY\n",
    "src/shop/limits.py": "_SECONDS = 1\n",
    ".gitignore": "local.py\n",
    "settings.py": "ATOMIC_REQUESTS = True\n",
    "README": "A shop\n",
}
CALLS = {"pay", "ship", "add", "clear"}


def git(root, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    subprocess.run(["git", *identity, *arguments], cwd=root, check=True, capture_output=True)


@pytest.fixture
def root(tmp_path):
    """The project is a subdirectory of its repository, on a branch that is behind ``main``."""
    root = tmp_path / "backend"
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    git(tmp_path, "init", "-b", "main")
    git(root, "add", ".")
    git(root, "commit", "-m", "Begin")
    git(root, "branch", "feature")
    (root / "src/shop/orders.py").write_text("")
    git(root, "commit", "-am", "Move on")
    git(root, "checkout", "feature")
    return root


def touched(root):
    repository = Repository(root)
    changes = Changes(root, repository.old_contents(repository.merge_base("main")))
    lines = (root / "src/shop/orders.py").read_text().splitlines()
    calls = {
        line.split('"')[1]
        for number, line in enumerate(lines, 1)
        if "db.call" in line and changes.touch(Site("shop/orders.py", number, "", line))
    }
    return calls, changes.unmatched


@pytest.mark.parametrize(
    ("file", "old", "new", "calls"),
    [
        ("orders", "def pay", "# A comment\n\n\ndef pay", set()),
        ("orders", 'db.call("pay")', 'db.call("pay", 2)', {"pay"}),
        ("orders", "@atomic\n", "", {"ship"}),
        ("orders", "TRIES = 1", "TRIES = 3", {"pay"}),
        ("orders", "Cart(Model)", "Cart(Retrying)", {"add", "clear"}),
        ("orders", 'db.call("add")', 'return db.call("add")', {"add"}),
        ("orders", "import Guard,", "import Other, Lenient as Guard,", {"ship"}),
        ("orders", "TRIES = 1", "TRIES = 1\ndb.retry_forever()", CALLS),
        ("orders", "TRIES = 1", "TRIES = 1\ndb.retries = 3", CALLS),
        ("orders", "TRIES = 1", "TRIES = (", CALLS),
        ("orders", "class Cart", "ship = retrying(ship)\nclass Cart", {"ship"}),
        ("limits", "= 1", "= 2", {"pay"}),
        ("errors", "return False", "return True", {"clear"}),
        ("errors", "return None", "return True", {"ship"}),
    ],
)
def test_a_call_is_touched_by_its_function_and_by_the_names_in_it(root, file, old, new, calls):
    path = root / f"src/shop/{file}.py"
    path.write_text(path.read_text().replace(old, new))
    assert touched(root) == (calls, [])
    git(root, "commit", "-am", "Change")
    assert touched(root) == (calls, [])


def test_changes_that_touch_no_call_are_named(root):
    os.utime(root / "README", (0, 0))
    assert touched(root) == (set(), [])
    (root / "settings.py").write_text("ATOMIC_REQUESTS = False\n")
    (root / "new é.py").write_text("def unused(): pass\n")
    (root / "README").unlink()
    assert touched(root) == (set(), ["README", "new é.py", "settings.py"])


def test_the_digest_follows_the_code_but_not_the_results(root):
    repository, index = Repository(root), root.parent / ".git/index"
    os.utime(root / "README", (0, 0))
    before = index.read_bytes()
    digests = [repository.digest()]
    (root / "junit.xml").write_text("results")
    assert repository.digest() == digests[0]
    for name, text in [("README", "new"), ("new.py", "a = 1"), ("local.py", "a = 2")]:
        (root / name).write_text(text)
        digests.append(repository.digest())
    assert len(set(digests)) == 4
    assert index.read_bytes() == before
