"""``splitbrain check-client``: checks that a client program follows the protocol."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from splitbrain.commands.flags import LOAD, STORE, setting_option
from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with, print_finished
from splitbrain.contracts.settings import SETTINGS

if TYPE_CHECKING:
    from splitbrain.runner.request import Request

_SETTINGS: Final = ("client_program", "endpoints", "compose", "containers", "on", "options")
_WORKLOADS: Final = ("register", "set", "append", "kafka", "queue", "g-counter", "lock")
"""Their checkers detect each kind of change that failed but took effect."""
_RUN: Final = {"time_limit": 10.0, "concurrency": 15}
_LOST_REPLIES: Final = tuple(
    (start_s, start_s + 2, "lost-reply", {"share": 0.3, "after_ms": 50})
    for start_s in (1, 4, 7)
)
"""A retry confirms the fault only if it took ``after_ms``, so this is as short as possible."""


def _cluster_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    for name in reversed(_SETTINGS):
        command = setting_option(SETTINGS[name])(command)
    return command


@click.command(
    "check-client",
    cls=Command,
    short_help="Check that your client program follows the protocol.",
    groups={
        "Client and servers": (
            "--load",
            "--client-program",
            "--endpoints",
            "--compose",
            "--container",
        ),
        "Test": ("--on", "--option", "--results-dir"),
    },
    exit_codes={
        0: "The replies were correct.",
        1: "The test with concurrent clients found an anomaly.",
        2: "The command line or an input file is malformed.",
        3: "The result is inconclusive.",
        4: "A reply was wrong, or the check could not run.",
    },
    examples=(
        "splitbrain check-client --load splitbrain.toml",
        "splitbrain check-client --endpoints 127.0.0.1:6379 --client-program ./client",
    ),
)
@LOAD
@_cluster_settings
@STORE
def command(store: Path, **arguments: Any) -> None:
    """Check a client program against your servers.

    The program first receives requests whose replies are known. The servers' responses are
    then dropped, to find errors that claim no effect although the write happened.
    """
    from splitbrain.contracts.clients import OperationOptions
    from splitbrain.runner.checking.evaluation import worst_exit

    source_of = click.get_current_context().get_parameter_source
    given = {
        name: value
        for name, value in arguments.items()
        if source_of(name) is not click.core.ParameterSource.DEFAULT
    }
    codes = []
    requests = _requests({**_RUN, **given})
    operations = ", ".join(OperationOptions.of(requests[0].spec).client_operations)
    click.echo(f"the client program declares: {operations}")
    for request in requests:
        spec = request.spec
        faults = "with the fault lost-reply" if spec.schedule else "without faults"
        replies = "its replies, and then " if request is requests[0] else ""
        click.echo(f"checking {replies}{spec.workload} {faults}")
        result = request.run(request.test(spec.seed), store=store)
        print_finished(result)
        codes.append(result.exit_code)
        if result.invalid or result.interrupted:
            break
    if not any(codes) and not requests[0].spec.schedule:
        click.echo(
            "UNKNOWN: the error codes of a client in a container cannot be checked. Check the "
            "program on this machine, without client-service"
        )
        codes.append(3)
    exit_with(worst_exit(codes))


def _requests(settings: Mapping[str, Any]) -> list[Request]:
    """Return a test for each workload that the program can run. The first checks its replies."""
    from splitbrain.errors import Unsupported

    requests: list[Request] = []
    errors = []
    for workload in _WORKLOADS:
        options = (*settings.get("options", ()), f"check-client-replies={not requests}")
        try:
            requests.append(_request({**settings, "workload": workload, "options": options}))
        except Unsupported as error:
            errors.append(error)
    if not requests:
        raise errors[0]
    return requests


def _request(settings: Mapping[str, Any]) -> Request:
    from splitbrain.runner.request import Request
    from splitbrain.systems.client_program.command import affordable_clients

    chooses = "on" not in settings
    calm = Request(settings, choose_substrate=chooses)
    if not calm.test(calm.spec.seed).system.driver.proxied:  # a client in a container
        return calm
    settings = {**settings, **affordable_clients(calm.spec), "faults": _LOST_REPLIES}
    return Request(settings, choose_substrate=chooses)
