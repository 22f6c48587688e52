"""How a set of faults determines the state of each proxy. These tests start no processes."""

from __future__ import annotations

from splitbrain.contracts.fault import Shape
from splitbrain.substrates.local.links import proxy_states
from splitbrain.substrates.proxy import Flow, LinkState
from splitbrain.substrates.real.links import CLIENT, LinkFault

AB, BA, AC = ("a", "b"), ("b", "a"), ("a", "c")
PROXIES = [AB, BA, AC, (CLIENT, "a")]


def test_without_faults_every_proxy_has_the_default_state() -> None:
    assert proxy_states(PROXIES, []) == dict.fromkeys(PROXIES, LinkState())


def test_a_one_way_cut_holds_only_the_forward_bytes() -> None:
    states = proxy_states(PROXIES, [LinkFault(links=(AB,))])
    assert states[AB] == LinkState(forward=Flow(hold=True))
    assert states[BA] == LinkState()
    assert states[AC] == LinkState()


def test_a_two_way_cut_holds_all_bytes() -> None:
    states = proxy_states(PROXIES, [LinkFault(links=(AB, BA))])
    everything = LinkState(forward=Flow(hold=True), backward=Flow(hold=True))
    assert states[AB] == states[BA] == everything


def test_two_one_way_cuts_combine_into_a_two_way_cut() -> None:
    states = proxy_states(PROXIES, [LinkFault(links=(AB,)), LinkFault(links=(BA,))])
    assert states[AB].backward.hold
    assert states[BA].backward.hold


def test_a_reset_overrides_a_hold() -> None:
    states = proxy_states(
        PROXIES, [LinkFault(links=(AB,), reset=True), LinkFault(links=(AB, BA))]
    )
    assert states[AB].reset
    assert states[AB].forward.hold
    assert not states[BA].reset
    assert states[BA].backward.hold


def test_delays_add_up_and_the_lowest_rate_applies() -> None:
    slow = LinkFault(links=(AB,), shape=Shape(delay_ms=10, jitter_ms=1, rate_kbps=100))
    slower = LinkFault(links=(AB, AC), shape=Shape(delay_ms=20, rate_kbps=50))
    states = proxy_states(
        PROXIES, [slow, slower, LinkFault(links=(AB,), shape=Shape(jitter_ms=2))]
    )
    assert states[AB].forward == Flow(delay_ms=30, jitter_ms=3, rate_kbps=50)
    assert states[AB].backward == Flow()
    assert states[AC].forward == Flow(delay_ms=20, rate_kbps=50)


def test_backward_bytes_use_the_opposite_directions_delay() -> None:
    forward = LinkFault(links=(AB,), shape=Shape(delay_ms=10))
    backward = LinkFault(links=(BA,), shape=Shape(delay_ms=20))
    states = proxy_states(PROXIES, [forward, backward])
    assert states[AB] == LinkState(forward=Flow(delay_ms=10), backward=Flow(delay_ms=20))
    assert states[BA] == LinkState(forward=Flow(delay_ms=20), backward=Flow(delay_ms=10))


def test_a_shaped_link_can_also_be_cut() -> None:
    states = proxy_states(
        PROXIES, [LinkFault(links=(AB,), shape=Shape(delay_ms=10)), LinkFault(links=(AB,))]
    )
    assert states[AB].forward == Flow(hold=True, delay_ms=10)


def test_each_direction_of_a_client_link_is_independent() -> None:
    forward, backward = (CLIENT, "a"), ("a", CLIENT)
    assert proxy_states(PROXIES, [LinkFault(links=(forward,))])[forward] == LinkState(
        forward=Flow(hold=True)
    )
    assert proxy_states(PROXIES, [LinkFault(links=(backward,))])[forward] == LinkState(
        backward=Flow(hold=True)
    )
    assert proxy_states(PROXIES, [LinkFault(links=(backward,), reset=True)])[forward].reset
