"""No stored file has a secret, and stored runs and their commands still work."""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain import masking
from splitbrain.env.masked_files import mask_files
from splitbrain.history.op import Op, masked_op
from splitbrain.masking import command_words, mask, masked_command, restore
from splitbrain.results.text import shorten, shorten_middle
from splitbrain.substrates.tools import procfs
from tests.commands.conftest import wait_for

TOKEN = "zq7-made-up-token"
OWN = "zq7-made-up-license"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(masking, "_secrets", masking._Secrets())
    monkeypatch.setenv("API_TOKEN", TOKEN)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", str(tmp_path / "summary.md"))
    monkeypatch.chdir(tmp_path)


def shell(command, expected):
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    assert done.returncode == expected, output
    assert "zq7-" not in output
    return output


def files_with_secrets(*inputs):
    files = (path for path in Path().rglob("*") if path.is_file() and path.suffix != ".pyc")
    return {str(path) for path in files if b"zq7-" in path.read_bytes()} - set(inputs)


@pytest.mark.parametrize(
    ("name", "value", "is_masked"),
    [
        ("DB_PASSWORD", "swordfish", True),
        ("STRIPE_KEY", 'a"b<c>/\u00e9 1', True),
        ("TOKEN", "1", False),
        ("PIN_SECRET", "123456", False),
        ("PGPASSWORD", "postgres", False),
        ("PASSWORD", "invalid", False),
        ("PASSWORD", "my-db-7", False),
        ("PASSWORD_FILE", "/run/secrets/db7", False),
        ("MODE", "swordfish", False),
    ],
)
def test_which_values_are_secrets(name, value, is_masked):
    masking.add_public_names("my-db-7-1")
    masking.add_variables({name: value})
    assert mask({value: [f"<{value}>", 1]}) == {
        value: ["<***>" if is_masked else f"<{value}>", 1]
    }
    encoded = json.dumps(value).encode()
    assert (mask(encoded) != encoded) == is_masked
    assert len(mask(encoded)) == len(encoded)


def test_passwords_are_masked_in_urls_but_placeholders_are_not(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgres://me:zq7%2Fpass@db/shop")
    text = "redis://:a@h, x://me:p@ss@h/?user=me&password=b&c=d, and zq7/pass"
    assert mask(text) == "redis://:***@h, x://me:***@h/?user=me&password=***&c=d, and ***"
    kept = "x://{db.user}:{db.password}@h x://me:$PW@h http://h:80/a@b http://h:80?to=a@b"
    assert mask(kept) is kept


def test_no_part_of_a_secret_survives_truncation():
    assert "zq7" not in shorten(f"using {TOKEN} now", 14) + shorten_middle(TOKEN * 2, 20)


def test_a_client_keeps_its_data():
    op = masked_op(Op(process=0, type="info", f="write", key=TOKEN, value=TOKEN, error=TOKEN))
    assert (op.key, op.value, op.error) == (TOKEN, TOKEN, "***")


def test_a_masked_command_means_the_same(monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "zq7- '$x\"")
    words = ["printf", "%s|", f"a '{TOKEN}'", "zq7- '$x\"", "x://:pw@h", '"$API_TOKEN"', ""]
    command = masked_command(words)
    assert "zq7-" not in command
    assert mask(command) == command
    assert "URL_PASSWORD" in shell(command, 2)
    with pytest.raises(masking.UnsetVariable, match="URL_PASSWORD"):
        list(map(restore, command_words(command)))
    monkeypatch.setenv("URL_PASSWORD", "pw")
    assert list(map(restore, command_words(command))) == words
    assert subprocess.check_output(["sh", "-c", command]) == subprocess.check_output(words)


def test_files_outside_the_run_are_not_masked():
    for name in ("run/logs", "outside"):
        Path(name).mkdir(parents=True)
    for name in ("run/logs/n1.log", "outside/a", "outside/b"):
        Path(name).write_text(f"{'.' * ((1 << 20) - 5)}{TOKEN}\n")
    Path("run/config").symlink_to("../outside")
    Path("run/logs/a.log").symlink_to("../../outside/a")
    Path("run/logs/b.log").hardlink_to("outside/b")
    mask_files(Path("run"))
    assert files_with_secrets("run/logs/a.log", "run/logs/b.log") == {"outside/a", "outside/b"}


def sweep_a_script():
    Path("tidy.sh").write_text(
        'echo "using $2"; [ "$2" = "$(cat token)" ] || exit 1\n'
        'sorted=$(sort "$1") && echo "$sorted" > "$1"\n'
    )
    Path("check.sh").write_text('cat token; grep pears "$1"')
    Path("list").write_text("pears\n")
    Path("token").write_text(TOKEN)
    return shell(
        "splitbrain sweep --prepare 'cp list {data}' --jobs 1 --junit junit.xml "
        f"--act 'sh tidy.sh {{data}}/list {TOKEN}' --check 'sh check.sh {{data}}/list'",
        1,
    )


def test_a_sweep_stores_no_secret_and_can_be_repeated():
    [command] = re.findall("to repeat this attempt: (.*)", sweep_a_script())
    assert "$API_TOKEN" in command
    first = Path("store/latest").resolve()
    assert "INVALID" in shell(command, 1)
    assert "INVALID" in shell(f"splitbrain replay {first}", 1)
    assert "API_TOKEN is not set" in shell(f"env -u API_TOKEN splitbrain verify {first}", 2)
    assert not files_with_secrets("token")


def test_a_killed_verify_leaves_no_sweep_and_no_secret_in_its_logs():
    sweep_a_script()
    started = Path("state/splitbrain/started")  # the sandbox does not discard this
    Path("tidy.sh").write_text(f"touch {started}; sleep 600")
    with subprocess.Popen(["splitbrain", "verify", "store/latest"]) as verify:
        try:
            wait_for(started.exists, "the action")
            [link] = Path("state/splitbrain/runs").glob("*.json")
            sweep = json.loads(link.read_text())
            log = Path(sweep["journal"]).with_name("logs") / "n1.log"
            log.write_text(TOKEN)
        finally:
            verify.kill()
    try:
        wait_for(
            lambda: not procfs.is_running(sweep["pid"], sweep["start"]), "the end of the sweep"
        )
    finally:
        procfs.send_signal(sweep["pid"], sweep["start"], 9)
    wait_for(lambda: not link.exists(), "the cleanup")
    assert not files_with_secrets("token")


SWEPT_TEST = f"""
import os, sys, pytest, splitbrain as sb

SERVER = "sh -c 'echo $LICENSE_KEY; exec $0 -m http.server -b $1 $2' {{python}} {{host}} {{port}}"
STACK = sb.Stack({{"web": sb.Service(command=SERVER)}}, env={{"LICENSE_KEY": "{OWN}"}})

@pytest.mark.sweep(STACK, jobs=1)
def test_web(sweep):
    print(os.environ["API_TOKEN"])
    raise ValueError(os.environ["API_TOKEN"] + " {OWN} redis://:zq7-url@h")
"""


def test_pytest_reports_no_secret_of_a_sweep():
    Path("test_web.py").write_text(SWEPT_TEST)
    assert "ValueError: *** *** redis://:***@h" in shell("pytest --junitxml junit.xml", 1)
    assert not files_with_secrets("test_web.py")


SERVER = """
import os, socket, sys, time
listener = socket.create_server((sys.argv[1], int(sys.argv[2])))
print(sys.argv, os.environ["LICENSE_KEY"], flush=True)
while not os.path.exists("crash"):
    time.sleep(0.02)
os.unlink("crash")
sys.exit("cannot renew " + os.environ["LICENSE_KEY"])
"""
CLIENT = """
import json, os, sys
assert sys.argv[1] == os.environ["API_TOKEN"]
print(json.dumps({"operations": ["read", "write"]}), flush=True)
for line in sys.stdin:
    request = json.loads(line)
    asked = request["body"]
    body = {"in_reply_to": asked["msg_id"], "type": asked["type"] + "_ok", "value": None}
    if asked["type"] == "write" and not os.path.exists("has-crashed"):
        open("crash", "w"), open("has-crashed", "w")
        body |= {"type": "error", "code": 13, "text": sys.argv[1]}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": body}), flush=True)
"""
SYSTEM = f"""
name = "licensed"
command = "python3 server.py {{host}} {{port}} {TOKEN}"
client = "python3 client.py {TOKEN}"
nodes = 1
env = {{LICENSE_KEY = "{OWN}"}}
files = {{"server.conf" = "{OWN}"}}
"""


def test_a_run_stores_no_secret_and_still_opens():
    inputs = {"server.py": SERVER, "client.py": CLIENT, "splitbrain.toml": SYSTEM}
    for name, text in inputs.items():
        Path(name).write_text(text)
    flags = "--nemesis none --time-limit 1 --concurrency 2 --rate 20 -o catch-up-seconds=0"
    assert "$API_TOKEN" in shell(f"splitbrain run register --load splitbrain.toml {flags}", 1)
    assert not files_with_secrets(*inputs)
    run = shlex.quote(str(Path("store/latest").resolve()))
    unset = "env -u API_TOKEN splitbrain"
    assert "crash" in shell(f"{unset} check {run} --load splitbrain.toml", 1)
    shell(f"{unset} report {run} --load splitbrain.toml", 0)
    assert "API_TOKEN is not set" in shell(f"{unset} replay {run}", 2)
    assert not files_with_secrets(*inputs)

    for name in (
        "history.jsonl",
        "result.json",
        "logs/n1.log",
    ):  # as an earlier version left them
        path = Path("store/latest", name)
        path.write_text(path.read_text().replace("***", TOKEN))
    shell(f"splitbrain export {run} -o bug.tar.gz && mkdir bug && tar xzf bug.tar.gz -C bug", 0)
    assert not any(name.startswith("bug/") for name in files_with_secrets())
    assert "crash" in shell("splitbrain check bug/* --load splitbrain.toml", 1)
