"""The driver's phases, outcomes, faults, crashes, interruptions and failures, on a toy test."""

import asyncio
import itertools

import msgspec
import pytest

from splitbrain.checkers.bands import fault_bands
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.contracts.generator import PENDING, Emit
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.errors import CannotError, Definite, HarnessError, NodeFailed, Undetermined
from splitbrain.harness.generator import cycle, delay, each_thread, mix, repeat
from splitbrain.history.edn import read_edn, write_edn
from splitbrain.history.history import History
from splitbrain.history.jsonl import read_history, write_history
from splitbrain.history.op import NEMESIS

SECOND = 10**9


def check_well_formed(ops):
    """Assert consecutive indexes, monotonic times, and one operation at a time per process."""
    assert [op.index for op in ops] == list(range(len(ops)))
    assert all(a.time_ns <= b.time_ns for a, b in itertools.pairwise(ops))
    busy_processes, ended_processes = set(), set()
    for op in ops:
        if op.process == NEMESIS:
            continue
        assert op.process not in ended_processes
        if op.type == "invoke":
            assert op.process not in busy_processes
            busy_processes.add(op.process)
        else:
            busy_processes.remove(op.process)
            if op.type == "info":
                ended_processes.add(op.process)
    assert not busy_processes


def test_run_without_faults_goes_through_all_phases(toy):
    run = toy()
    outcome = run.run()
    ops = run.recorder.ops
    check_well_formed(ops)
    assert not outcome.interrupted
    assert outcome.ops == len(run.ops(type="invoke"))
    assert [op.value["phase"] for op in run.ops(f="phase")] == ["main", "heal", "final", "end"]
    phases = run.phases()
    # The system's boot time
    assert phases["main"].time_ns == pytest.approx(0.5 * SECOND, abs=1e6)
    assert phases["heal"].time_ns == pytest.approx(4.5 * SECOND, abs=5e7)
    main = [op for op in run.ops(type="invoke") if op.time_ns < phases["heal"].time_ns]
    assert 150 < len(main) < 250  # 50 per second for 4 seconds
    assert {op.type for op in ops if op.process >= 0} == {"invoke", "ok"}
    assert run.ops(f="probes")[0].value == {"some-bug": 7}
    assert run.testbed.closed
    assert run.system.stopped
    assert run.closed_sessions == 3
    assert run.recorder.flushed == len(ops)


def test_workers_are_assigned_to_nodes_round_robin(toy):
    run = toy(concurrency=5)
    run.run()
    assert run.opened == ["n1", "n2", "n3", "n1", "n2"]
    for op in run.ops(type="invoke"):
        assert op.node == ("n1", "n2", "n3")[op.process % 5 % 3]
    assert {op.node for op in run.ops(type="ok")} == {"n1", "n2", "n3"}


def test_the_final_phase_lasts_until_each_worker_has_had_an_ok(toy):
    run = toy(concurrency=6)
    run.run()
    final_ns = run.phases()["final"].time_ns
    final = [op for op in run.ops(type="ok") if op.time_ns >= final_ns]
    assert {op.process % 6 for op in final} == set(range(6))
    # The phase ends with the last worker's first success, which is the last client event.
    last = final[-1]
    assert [op for op in final if op.process == last.process] == [last]


def test_served_clients_can_rest_in_the_final_phase(toy):
    run = toy(concurrency=6)
    run.served_rest = True
    run.run()
    final_index = run.phases()["final"].index
    final = [op.process % 6 for op in run.ops(type="ok") if op.index > final_index]
    assert sorted(final) == list(range(6))


def test_resting_clients_take_turns_until_an_overloaded_system_recovers(toy):
    run = toy(concurrency=12, rate_hz=0, substrate="local", time_limit_s=0.1)
    run.served_rest = True

    def reject_when_crowded(toy):
        latest = {op.process: op.type for op in toy.recorder.ops[-40:]}
        if list(latest.values()).count("invoke") > 3:
            raise Definite("busy")

    run.hooks.update(read=reject_when_crowded, write=reject_when_crowded)
    run.run()
    final_index = run.phases()["final"].index
    served = [op.process % 12 for op in run.ops(type="ok") if op.index > final_index]
    assert sorted(served) == list(range(12))


@pytest.mark.parametrize("heals", [True, False])
def test_a_node_is_blamed_for_not_serving_only_if_the_faults_were_healed(toy, heals):
    kill = ScheduledFault(time_ns=SECOND, f="start-kill", targets=("n1",), id="k")
    run = toy(schedule=(kill,), options={"recovery-seconds": 1})

    async def serves(name):
        return run.testbed.node(name).incarnation == run.testbed.node("n2").incarnation

    async def invoke(op, usual_invoke=run.nemesis.invoke):
        if op.f == "heal-all" and not heals:
            raise OSError("the host is unreachable")
        return await usual_invoke(op)

    run.system.accepts_clients, run.checks_restarts = serves, True
    run.nemesis.functions |= {"heal-all"}
    run.nemesis.invoke = invoke
    run.heals = [{"f": "heal-all", "value": {}}]
    run.run()
    assert list(run.phases()["end"].value.get("stuck", ())) == ["n1"] * heals


def test_the_final_phase_gives_up_after_recovery_seconds(toy):
    run = toy(options={"recovery-seconds": 5})

    def never(toy):
        raise Definite("no-leader")

    def from_now_on(toy):
        toy.hooks.update(read=never, write=never)

    run.run(timed_actions={3.0: from_now_on})
    phases = run.phases()
    duration_ns = phases["end"].time_ns - phases["final"].time_ns
    assert duration_ns == pytest.approx(5 * SECOND, abs=SECOND)
    assert not [op for op in run.ops(type="ok") if op.time_ns > phases["final"].time_ns]


def test_workload_generator_continues_into_the_final_phase(toy):
    class Counting(msgspec.Struct, frozen=True):
        """A pure generator of distinct values, which would repeat them if it were restarted."""

        number: int = 0

        def op(self, test, ctx):
            process = ctx.some_free_process()
            if process is None:
                return PENDING
            from splitbrain.history.op import Op

            op = Op(
                time_ns=ctx.time_ns, process=process, type="invoke", f="write", key="x",
                value=self.number,
            )  # fmt: skip
            return Emit(op, Counting(self.number + 1))

        def update(self, test, ctx, event):
            return self

    run = toy()
    run.workload = msgspec.structs.replace(run.workload, generator=Counting())
    run.run()
    written = [op.value for op in run.ops(type="invoke", f="write")]
    assert written == list(range(len(written)))


def test_final_generator_receives_main_phase_events_and_runs_to_completion(toy):
    class ReadSeen(msgspec.Struct, frozen=True):
        """Yields one read for each value that was written."""

        values: frozenset = frozenset()
        remaining: int | None = None

        def op(self, test, ctx):
            from splitbrain.harness.generator import lift

            remaining = len(self.values) if self.remaining is None else self.remaining
            if not remaining:
                return None
            offer = lift({"f": "read", "key": "last", "value": None}).op(test, ctx)
            if not isinstance(offer, Emit):
                return offer
            return Emit(offer.op, ReadSeen(self.values, remaining - 1))

        def update(self, test, ctx, event):
            if event.f == "write":
                return ReadSeen(self.values | {event.value}, self.remaining)
            return self

    run = toy(final=ReadSeen())
    run.run()
    distinct = {op.value for op in run.ops(type="invoke", f="write")}
    assert len(run.ops(type="invoke", key="last")) == len(distinct) > 20


def test_finite_workload_ends_the_main_phase_early_and_still_runs_the_final_phase(toy):
    run = toy(final=each_thread({"f": "read", "key": "y"}), rate_hz=0.0)
    run.workload = msgspec.structs.replace(
        run.workload, generator=[{"f": "write", "key": "x", "value": n} for n in range(9)]
    )
    run.run()
    phases = run.phases()
    assert phases["heal"].time_ns - phases["main"].time_ns < SECOND
    assert [op.value for op in run.ops(type="invoke", f="write")] == list(range(9))
    assert {op.process for op in run.ops(type="ok", key="y")} == {0, 1, 2}


# --- outcomes of operations -----------------------------------------------------------------------


def test_definite_error_fails_with_its_code_and_observed_value(toy):
    run = toy()
    run.workload = msgspec.structs.replace(
        run.workload, generator=repeat({"f": "cas", "key": "k", "value": [1, 2]})
    )
    run.hooks["cas"] = lambda toy: toy.data.setdefault("k", 9)
    run.run()
    failures = run.ops(type="fail")
    assert len(failures) > 100
    assert {(op.error, op.ext["observed"], op.process) for op in failures} <= {
        ("cas-mismatch", 9, process) for process in range(3)
    }


def test_mismatch_on_an_absent_key_records_none_as_observed(toy):
    run = toy()
    run.workload = msgspec.structs.replace(
        run.workload, generator=repeat({"f": "cas", "key": "k", "value": [1, 2]})
    )
    run.run()
    assert {str(op.ext) for op in run.ops(type="fail")} == {"{'observed': None}"}


@pytest.mark.parametrize("by_itself", [False, True])
@pytest.mark.parametrize(
    ("details", "ext", "verdict"),
    [({}, {"mismatch": True}, "valid"), ({"observed": None}, {"observed": None}, "invalid")],
)
def test_mismatch_without_an_observed_value_differs_from_one_that_observed_none(
    toy, tmp_path, by_itself, details, ext, verdict
):
    run = toy()

    def refuse(toy):
        raise Definite("cas-mismatch", **details)

    class Careful(type(run.workload.client(None))):
        """A client that catches ``Definite`` itself."""

        async def open(self, node):
            return Careful(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            try:
                return await super().invoke(op)
            except Definite as no:
                observed = {"observed": no.observed}
                return msgspec.structs.replace(op, type="fail", error=str(no), ext=observed)

    run.hooks["cas"] = refuse
    cas = {"f": "cas", "key": "k", "value": [1, 2]}
    write = {"f": "write", "key": "k", "value": 9}
    run.workload = msgspec.structs.replace(
        run.workload, generator=mix(lambda: cas, lambda: write)
    )
    if by_itself:
        run.workload = msgspec.structs.replace(run.workload, client=Careful)
    run.run()
    written = History(run.recorder.ops)
    write_history(tmp_path / "h.jsonl", written)
    write_edn(tmp_path / "h.edn", written)
    for history in (read_history(tmp_path / "h.jsonl")[0], read_edn(tmp_path / "h.edn")):
        assert [op.ext for op in history if op.type == "fail"][5] == ext
        result = LinearizableChecker("cas-register").check(history, {}, Budget())
        assert result.verdict == verdict


@pytest.mark.parametrize(
    ("raised", "error"),
    [
        (ConnectionResetError("peer\nis gone"), "ConnectionResetError: peer is gone"),
        (Undetermined("timeout", "no response in 2 s"), "timeout: no response in 2 s"),
        (asyncio.CancelledError("channel closed"), "CancelledError: channel closed"),
    ],
)
def test_other_exceptions_are_info_and_start_a_new_process(toy, raised, error):
    run = toy()

    def fails(toy):
        raise raised

    run.hooks["write"] = fails
    run.run()
    check_well_formed(run.recorder.ops)
    infos = [op for op in run.ops(type="info") if op.process >= 0]
    assert len(infos) > 20
    assert {op.error for op in infos} == {error}
    # Thread t runs the processes t, t + 3, t + 6 and so on. All but the last end with an info.
    for thread in range(3):
        processes = sorted(
            {op.process for op in run.ops(type="invoke") if op.process % 3 == thread}
        )
        assert processes == list(range(thread, processes[-1] + 1, 3))
    # The client was closed and reopened after each info.
    assert len(run.opened) == run.closed_sessions > 20


def test_operation_fails_if_its_client_cannot_be_opened(toy):
    run = toy()
    run.open_errors["n2"] = ConnectionRefusedError("port 1")
    run.run()
    check_well_formed(run.recorder.ops)
    completions = [op for op in run.ops(node="n2") if op.type != "invoke"]
    assert {(op.type, op.error, op.process) for op in completions} == {
        ("fail", "no-client: ConnectionRefusedError: port 1", 1)
    }


def test_hanging_operation_times_out_as_info(toy):
    run = toy(time_limit_s=30.0, options={"op-timeout": 1.0})

    async def pause(toy):
        await toy.testbed.node("n1").pause()

    run.run(timed_actions={2.0: lambda toy: asyncio.ensure_future(pause(toy))})
    check_well_formed(run.recorder.ops)
    timeouts = [op for op in run.ops(type="info", node="n1") if op.error.startswith("timeout:")]
    assert len(timeouts) >= 2
    for op in timeouts:
        first_invocation = next(
            o for o in run.ops(type="invoke", process=op.process) if o.index < op.index
        )
        last_invocation = [o for o in run.ops(process=op.process) if o.type == "invoke"][-1]
        assert (
            last_invocation.time_ns + 8 * SECOND
            <= op.time_ns
            <= last_invocation.time_ns + 8.3 * SECOND
        )
        assert first_invocation.process == op.process


def test_completions_are_handled_before_new_invocations(toy, toys):
    """No operation is invoked between a client's response and the recording of its completion."""
    answered_processes, checked_invocations = set(), []

    class RecordingClient(toys.ToyClient):
        async def open(self, node):
            return RecordingClient(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            answer = await super().invoke(op)
            answered_processes.add(op.process)
            return answer

    run = toy(rate_hz=0.0, time_limit_s=0.5)
    record = run.recorder.op

    def check_and_record(op):
        if op.type == "invoke":
            assert not answered_processes
            checked_invocations.append(op)
        else:
            answered_processes.discard(op.process)
        record(op)

    run.recorder.op = check_and_record
    run.workload = msgspec.structs.replace(run.workload, client=RecordingClient)
    run.run()
    check_well_formed(run.recorder.ops)
    assert len(checked_invocations) > 200


# --- faults ------------------------------------------------------------------------------------


def test_scheduled_faults_run_at_their_times_and_are_healed(toy):
    schedule = (
        ScheduledFault(time_ns=2 * SECOND, f="start-kill", targets=("n1",), id="k"),
        ScheduledFault(time_ns=1 * SECOND, f="start-pause", targets=("n2",), id="p"),
        ScheduledFault(time_ns=1_500_000_000, f="stop-pause", targets=("n2",), id="p"),
        ScheduledFault(time_ns=3 * SECOND, f="start-jump", id="j", parameters={"ms": 4}),
    )
    run = toy(schedule=schedule)
    run.run()
    check_well_formed(run.recorder.ops)
    nemesis_ops = [op for op in run.ops(process=NEMESIS) if op.value and "id" in op.value]
    requests = [op for op in nemesis_ops if "proof" not in op.value]
    assert [(op.f, op.value["id"]) for op in requests] == [
        ("start-pause", "p"), ("stop-pause", "p"), ("start-kill", "k"), ("start-jump", "j"),
        ("stop-kill", "k"),
    ]  # fmt: skip
    assert [op.time_ns for op in requests[:4]] == pytest.approx(
        [1 * SECOND, 1.5 * SECOND, 2 * SECOND, 3 * SECOND], abs=2_000
    )
    assert {op.type for op in nemesis_ops} == {"info"}
    assert len(nemesis_ops) == 2 * len(requests)
    assert run.phases()["heal"].index < requests[4].index < run.phases()["final"].index
    # The recorded faults can be used as a schedule file to repeat them.
    assert run.recorder.faults[0] == ScheduledFault(
        time_ns=requests[0].time_ns, f="start-pause", targets=("n2",), id="p"
    )
    assert run.recorder.faults[3].parameters == {"ms": 4}
    assert [fault.f for fault in run.recorder.faults][-1] == "stop-kill"
    assert run.testbed.node("n1").status == "running"
    assert run.testbed.net.healed == 1


def test_schedule_with_an_unknown_fault_is_rejected(toy):
    run = toy(schedule=(ScheduledFault(time_ns=1, f="start-flood"),))
    with pytest.raises(HarnessError, match=r"start-flood.*Available operations: start-jump"):
        run.run()
    assert run.testbed.closed


def test_random_faults_run_alongside_clients_until_the_time_limit(toy):
    value = {"id": "a", "fault": "kill", "targets": ["n1"]}
    faults = delay(
        0.5, cycle([{"f": "start-kill", "value": value}, {"f": "stop-kill", "value": value}])
    )
    run = toy(faults=faults, rate_hz=0.0)
    run.heals = [{"f": "stop-kill", "value": value}]
    run.run()
    check_well_formed(run.recorder.ops)
    starts = [op for op in run.ops(f="start-kill") if "proof" not in op.value]
    stops = [op for op in run.ops(f="stop-kill") if "proof" not in op.value]
    assert len(starts) == 4  # at 0.5, 1.5, 2.5 and 3.5 s, although clients are always due
    assert len(stops) == 5  # the fifth comes from the final generator
    assert stops[-1].index > run.phases()["heal"].index
    assert {op.error for op in run.ops(type="fail")} == {"refused: n1 is killed"}


def test_server_settings_are_recorded(toy):
    run = toy()
    run.run()
    (event,) = [event for event in run.recorder.events if event["kind"] == "settings"]
    assert event["values"] == {"durable": "off"}
    assert event["time_ns"] == 0.5 * SECOND


def test_nemesis_exception_is_recorded_and_the_run_continues(toy):
    run = toy(schedule=(ScheduledFault(time_ns=SECOND, f="start-kill", targets=("n9",)),))
    assert not run.run().interrupted
    failures = [op for op in run.ops(f="start-kill") if op.error]
    assert [op.error for op in failures] == ["KeyError: 'n9'"]


def test_crash_is_recorded_once_and_the_node_is_restarted_at_the_end(toy):
    run = toy()
    run.run(timed_actions={2.0: lambda toy: toy.testbed.crash("n2")})
    crashes = run.ops(f="node-crash")
    assert [(op.node, op.type, op.process) for op in crashes] == [("n2", "info", NEMESIS)]
    assert crashes[0].value == {
        "reason": "exit code 3", "log": ["last words"], "incarnation": 1,
    }  # fmt: skip
    assert 2 * SECOND <= crashes[0].time_ns <= 2.3 * SECOND
    later_successes = [
        op for op in run.ops(type="ok", node="n1") if op.index > crashes[0].index
    ]
    assert len(later_successes) > 20  # the run continued
    assert run.testbed.node("n2").log == ["restart"]
    final = run.phases()["final"]
    assert [op for op in run.ops(type="ok", node="n2") if op.index > final.index]


@pytest.mark.parametrize(("status", "crashed"), [("exited", ["n3"]), ("killed", [])])
def test_failed_restart_is_a_crash_only_if_the_node_exited_on_its_own(toy, status, crashed):
    run = toy(options={"recovery-seconds": 2})

    def kill(toy):
        node = toy.testbed.node("n3")
        node.status = "killed"
        node.restart_fails = status

    run.run(timed_actions={2.0: kill})
    assert [op.node for op in run.ops(f="node-crash")] == crashed
    messages = [event["text"] for event in run.recorder.events if event["kind"] == "harness"]
    assert bool(messages) is not bool(crashed)


@pytest.mark.parametrize("has_crashed", [True, False])
def test_a_recorded_crash_is_not_repeated_as_a_warning(toy, caplog, monkeypatch, has_crashed):
    async def teardown(self):
        raise NodeFailed("n2", "does not start")

    run = toy()
    monkeypatch.setattr(type(run.nemesis), "teardown", teardown)
    run.run(timed_actions={2.0: lambda toy: toy.testbed.crash("n2" if has_crashed else "n3")})
    warning = "splitbrain: warning: healing the faults failed: node n2: does not start"
    assert caplog.messages == ([] if has_crashed else [warning])


# --- interruption and failures ---------------------------------------------------------------------


def test_interrupted_run_heals_closes_and_records_the_interruption(toy):
    schedule = (ScheduledFault(time_ns=SECOND, f="start-kill", targets=("n1",), id="k"),)
    run = toy(time_limit_s=1000.0, schedule=schedule, final=repeat({"f": "read"}))
    outcome = run.run(stop_at=3.0)
    assert outcome.interrupted
    assert outcome.time_s < 8
    check_well_formed(run.recorder.ops)
    assert run.recorder.ops[-1].value == {"phase": "end", "interrupted": True}
    assert run.testbed.node("n1").status == "running"
    assert run.testbed.closed
    assert run.recorder.flushed == len(run.recorder.ops)


def test_an_interruption_does_not_wait_for_operations_that_hang(toy):
    schedule = (ScheduledFault(time_ns=SECOND, f="start-pause", targets=("n1", "n2"), id="p"),)
    run = toy(time_limit_s=1000.0, schedule=schedule, options={"op-timeout": 100})
    outcome = run.run(stop_at=3.0)
    assert outcome.interrupted
    assert outcome.time_s < 12
    check_well_formed(run.recorder.ops)
    unfinished_ops = [op for op in run.ops(type="info") if op.process >= 0]
    assert {op.error for op in unfinished_ops} == {"interrupted: the test was stopped"}
    assert {op.node for op in unfinished_ops} == {"n1", "n2"}


def test_interruption_before_the_system_is_ready_stops_immediately(toy):
    run = toy()
    run.boot_s = 50.0
    outcome = run.run(stop_at=1.0)
    assert outcome.interrupted
    assert outcome.time_s < 2
    assert run.testbed.closed


def test_cancellation_heals_and_closes(toy):
    schedule = (ScheduledFault(time_ns=SECOND, f="start-pause", targets=("n1",), id="p"),)
    run = toy(time_limit_s=1000.0, schedule=schedule)
    with pytest.raises(asyncio.CancelledError):
        run.run(cancel_at=3.0)
    assert run.nemesis.healed == 1
    assert run.testbed.node("n1").status == "running"
    assert run.testbed.closed
    assert run.recorder.ops[-1].value["phase"] == "end"
    assert "CancelledError" in run.recorder.ops[-1].value["error"]


def test_a_generator_that_raises_keeps_the_history_and_heals(toy):
    schedule = (ScheduledFault(time_ns=SECOND, f="start-pause", targets=("n1",), id="p"),)
    run = toy(schedule=schedule)
    count = itertools.count()

    def generator():
        if next(count) == 70:
            raise ZeroDivisionError("oops")
        return {"f": "read", "key": "x"}

    run.workload = msgspec.structs.replace(run.workload, generator=generator)
    with pytest.raises(HarnessError, match="ZeroDivisionError: oops") as info:
        run.run()
    assert "\n" not in str(info.value)
    assert "Campaign" in str(info.value)
    assert len(run.ops(type="invoke")) > 30
    assert run.recorder.ops[-1].value["phase"] == "end"
    assert run.recorder.flushed == len(run.recorder.ops)
    assert run.testbed.node("n1").status == "running"
    assert run.testbed.closed
    assert run.system.stopped


def test_client_contract_violation_aborts_the_test_and_lists_all_problems(toy, toys):
    class Wrong(toys.ToyClient):
        async def open(self, node):
            return Wrong(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            return msgspec.structs.replace(op, process=op.process + 1, type="done", f="other")

    run = toy()
    run.workload = msgspec.structs.replace(run.workload, client=Wrong)
    with pytest.raises(HarnessError) as info:
        run.run()
    for problem in (
        "process must remain",
        "f must remain",
        "type must be ok or fail or info",
    ):
        assert problem in str(info.value)
    assert run.testbed.closed


def test_value_that_is_not_json_is_reported(toy):
    run = toy()

    def op(op):
        msgspec.json.encode(op)
        type(run.recorder).op(run.recorder, op)

    run.recorder.op = op
    run.workload = msgspec.structs.replace(
        run.workload, generator=repeat({"f": "write", "key": "x", "value": object()})
    )
    with pytest.raises(HarnessError, match="cannot be written as JSON"):
        run.run()
    assert [op.index for op in run.recorder.ops] == list(range(len(run.recorder.ops)))
    assert run.testbed.closed


def test_system_that_never_becomes_ready_is_not_a_harness_error(toy):
    run = toy(options={"ready-seconds": 5})
    run.boot_s = 50.0
    with pytest.raises(CannotError, match="was not ready after 5 s"):
        run.run()
    assert run.testbed.closed
    run = toy(options={"ready-seconds": 5})
    run.boot_s = 50.0
    with pytest.raises(NodeFailed, match="node n2: exited before it was ready: exit code 3"):
        run.run(timed_actions={1.0: lambda toy: toy.testbed.crash("n2")})


def test_stuck_time_is_reported_instead_of_hanging(toy, toys, monkeypatch):
    monkeypatch.setattr("splitbrain.harness.driver._STALLED_STEPS_MAX", 2_000)

    class Instant(toys.ToyClient):
        async def open(self, node):
            return Instant(self.open_kv, await self.open_kv(node))

        async def invoke(self, op):
            return msgspec.structs.replace(op, type="ok")

    run = toy(rate_hz=0.0)
    run.workload = msgspec.structs.replace(run.workload, client=Instant)
    with pytest.raises(HarnessError, match="clock is stuck"):
        run.run()


# --- seeds, progress, marks, real loops --------------------------------------------------------------


def test_equal_seeds_give_equal_histories(toy):
    first, second, other = toy(seed=5), toy(seed=5), toy(seed=6)
    for run in (first, second, other):
        run.run()
    assert first.recorder.ops == second.recorder.ops
    assert first.recorder.ops != other.recorder.ops


def test_progress_is_reported(toy):
    run = toy(
        schedule=(ScheduledFault(time_ns=SECOND, f="start-kill", targets=("n1",), id="k"),)
    )
    run.run()
    assert len(run.progress) > 15
    assert {state.phase for state in run.progress} >= {"main"}
    assert run.progress[-1].ok > 100
    assert any(state.faults == ("kill",) for state in run.progress)


def test_user_marked_faults_appear_in_the_history(toy):
    run = toy()
    marks = {1.5: {"a": "restart"}, 3.0: {"b": "restart"}}
    run.run(
        timed_actions={
            time_s: lambda run, new_marks=new_marks: setattr(run, "marks", new_marks)
            for time_s, new_marks in marks.items()
        }
    )
    first, second = fault_bands(History(run.recorder.ops))
    assert (first.fault, first.marked, first.once) == ("restart", True, False)
    assert 1.5e9 <= first.begin_ns <= 1.8e9
    assert 3.0e9 <= first.end_ns <= 3.3e9
    assert second.end_ns is None, "only the user can end a marked fault"
    assert any(state.faults == ("restart",) for state in run.progress)


def test_driver_runs_on_a_real_event_loop(toy):
    run = toy(time_limit_s=0.5, rate_hz=200.0)
    run.boot_s = 0.0
    assert not run.run(real=True).interrupted
    check_well_formed(run.recorder.ops)
    phases = run.phases()
    main = [op for op in run.ops(type="invoke") if op.time_ns < phases["heal"].time_ns]
    assert 40 < len(main) < 140
