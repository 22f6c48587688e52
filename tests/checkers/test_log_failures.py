import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.log_failures import LogFailures
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.substrates.real.log_watch import LogWatch

POSTGRES = "2026-01-02 03:04:05.678 UTC [91] "
MONGODB = '{"t":{"$date":"2026-01-02T03:04:05.678+00:00"},"s":"%s",  "c":"ASSERT",   "id":23079,   "ctx":"conn7","msg":%s}'  # noqa: E501
REDIS = "77:M 02 Jan 2026 03:04:05.678 # "
FAILURES = {
    "panic: tocommit(9) is out of range": "panic: tocommit(9) is out of range",
    "fatal error: concurrent map writes": "fatal error: concurrent map writes",
    "2026/01/02 03:04:05 http: panic serving 127.0.0.1:50792: no term": "panic: no term",
    '{"level":"panic","ts":"2026","caller":"a.go:1","msg":"no \\"x\\"","id":3}': 'panic:"no \\"x\\""',
    "thread '<unnamed>' (27875) panicked at r.rs:1:40:\nlog gap": "panicked at r.rs:1:40: log gap",
    "thread 'main' panicked at 'log gap', r.rs:1:40": "panicked at 'log gap', r.rs:1:40",
    "kv: a.c:6: main: Assertion `c==7' failed.": "a.c:6: main: Assertion `c==7' failed",
    "F0102 03:04:05.678  91 log.cc:7] Check failed: a < b": "log.cc:7] Check failed: a < b",
    "a.c:7:32: runtime error: shift exponent 64": "a.c:7:32: runtime error: shift exponent 64",
    "\x1b[1m\x1b[31m==9==ERROR: AddressSanitizer: heap-use-after-free on address 0x60 at pc 0x55": (
        "AddressSanitizer: heap-use-after-free"
    ),
    "WARNING: ThreadSanitizer: data race (pid=27784)": "ThreadSanitizer: data race",
    'Exception in thread "main" java.lang.AssertionError: zxid': "java.lang.AssertionError: zxid",
    "AssertionError\r": "AssertionError",
    f"{POSTGRES}PANIC:  stuck spinlock detected": "PANIC: stuck spinlock detected",
    'TRAP: failed Assert("n > 0"), File: "a.c"': 'TRAP: failed Assert("n > 0"), File: "a.c"',
    f"{POSTGRES}LOG:  server process (PID 7) was terminated by signal 11: Segmentation fault": (
        "server process (PID 7) was terminated by signal 11: Segmentation fault"
    ),
    MONGODB % ("F", '"Invariant failure","attr":{"expr":"ts"}'): 'Invariant failure:{"expr":"ts"}',
    "2026-01-02T03:04:05.678+0000 F  -        [conn7] Fatal Assertion 40507": "Fatal Assertion 40507",
    f"{REDIS}==> db.c:12 'de != NULL' is not true": "db.c:12 'de != NULL' is not true",
    "2026-01-02  3:04:05 0x7f  InnoDB: Assertion failure in file a.cc line 3": (
        "Assertion failure in file a.cc line 3"
    ),
    "2026-12-27T12:06:44Z UTC - mysqld got signal 11 ;": "mysqld got signal 11",
    "261227 12:06:44 [ERROR] /usr/sbin/mariadbd got signal 11 ;": "mariadbd got signal 11",
}  # fmt: skip
HARMLESS = [
    f"{POSTGRES}STATEMENT:  INSERT INTO t VALUES ('PANIC:  no', 'panic: no')",
    "\tPANIC:  the second line of a statement",
    f"{POSTGRES}FATAL:  terminating connection due to administrator command",
    f"{POSTGRES}LOG:  server process (PID 7) was terminated by signal 9: Killed",
    MONGODB % ("I", '"Slow query","attr":{"s":"F","msg":"Invariant failure"}'),
    '{"level":"warn","msg":"slow request","request":{"level":"panic","msg":"x"}}',
    "==9==ERROR: LeakSanitizer: detected memory leaks",
    "SUMMARY: AddressSanitizer: 40 byte(s) leaked in 1 allocation(s).",
    "Traceback (most recent call last):",
    "    except AssertionError:",
    "ConnectionResetError: [Errno 104] Connection reset by peer",
    'Exception in thread "sender" java.net.SocketException: Broken pipe',
    "INFO set key=panic: value=AssertionError",
]


def messages(tmp_path, text, failures=None):
    path = tmp_path / "n1.log"
    path.write_text(f"starting\n{text}")
    watch = LogWatch(str(path), 0, failures or LogFailures())
    return [message for message, _ in watch.read(is_last=True)]


def test_failures_are_recognized_without_their_prefix(tmp_path):
    for text, message in FAILURES.items():
        assert messages(tmp_path, f"{text}\n") == [message]


def test_quoted_words_and_ordinary_errors_are_not_failures(tmp_path):
    assert messages(tmp_path, "\n".join(HARMLESS)) == []


def test_declared_lines_are_added_and_expected_lines_are_omitted(tmp_path):
    failures = LogFailures(["BUG .*"], ["member was removed"], "BUG 1")
    text = "12:00 BUG 1\n12:01 BUG 2\nthread 'a' panicked at a.rs:1:1:\nmember was removed"
    assert messages(tmp_path, text, failures) == ["BUG 2"]


def test_failure_is_found_once_however_its_writes_are_split(tmp_path):
    earlier = "panic: in an earlier incarnation\n"
    trace = "thread 'a' panicked at a.rs:1:1:\nterm {}\nstack\n"
    text = f"{trace.format(1)}{trace.format(2)}panic: unterminated"
    path = tmp_path / "n1.log"
    for cut in range(len(text)):
        path.write_text(earlier + text[:cut])
        watch = LogWatch(str(path), len(earlier), LogFailures())
        found = watch.read()
        path.write_text(earlier + text)
        found += watch.read() + watch.read(is_last=True)
        assert [message for message, _ in found] == [
            "panicked at a.rs:1:1: term 1",
            "panic: unterminated",
        ]
        assert found[0][1][1:3] == ("term 1", "stack")


def event(f, at_s, node=None, **value):
    return Op(process=-1, type="info", f=f, node=node, time_ns=int(at_s * 1e9), value=value)


def explanations(*ops, strict=True):
    history = History(sorted(ops, key=lambda op: op.time_ns))
    result = NodeCrashChecker(strict=strict).check(history, {}, Budget())
    return [anomaly.explanation for anomaly in result.anomalies]


PANIC = event("node-panic", 5, "n1", reason="panic: gap", incarnation=2)
LOGGED = "node n1 logged a failure at 5.000 s: panic: gap"


def test_logged_failure_becomes_the_reason_of_the_exit_that_follows_it():
    def exits(at_s, incarnation):
        return event("node-crash", at_s, "n1", reason="exit code 2", incarnation=incarnation)

    for strict in (False, True):
        assert explanations(PANIC, exits(6, 2), strict=strict) == [
            "node n1 crashed at 6.000 s (exit code 2): panic: gap"
        ]
    assert explanations(PANIC, exits(6, 3)) == [
        LOGGED,
        "node n1 crashed at 6.000 s: exit code 2",
    ]
    assert explanations(PANIC, exits(60, 2))[0] == LOGGED
    [late] = NodeCrashChecker().check(History([PANIC, exits(60, 2)]), {}, Budget()).anomalies
    assert late.steps[0].text == "n1 logged: panic: gap"
    assert explanations(PANIC, strict=False) == []


@pytest.mark.parametrize(
    ("fault", "target", "end_s", "alone", "is_expected"),
    [
        ("disk-error", "n1", 6, True, True),
        ("disk-full", "n1", 4, True, True),
        ("disk-full", "n1", 1, True, False),
        ("disk-error", "n2", 6, True, False),
        ("bit-flip", "n1", 1, False, True),
        ("bit-flip", "n1", 1, True, False),
        ("power", "n1", 6, True, False),
    ],
)
def test_failing_disk_or_damaged_data_excuses_a_logged_failure(
    fault, target, end_s, alone, is_expected
):
    value = {"id": "f", "targets": [target], "parameters": {"alone": alone}}
    band = [event(f"start-{fault}", 0, **value), event(f"stop-{fault}", end_s, **value)] * 2
    assert explanations(PANIC, *band) == ([] if is_expected else [LOGGED])
