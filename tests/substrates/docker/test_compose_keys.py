"""The table of Compose's keys, and the images in a Dockerfile. These tests need no engine."""

import re
from pathlib import Path

import pytest

from splitbrain.errors import RequestError
from splitbrain.substrates.docker.compose import keys
from splitbrain.substrates.docker.compose.builds import Builds
from splitbrain.substrates.docker.compose.dockerfile import full_name, with_images
from splitbrain.substrates.docker.options import DockerOptions

REFERENCE = Path(__file__).resolve().parents[3] / "docs/reference/substrates.md"


@pytest.mark.parametrize(
    ("setting", "key"),
    [
        ({"privileged": True}, "privileged"),
        ({"devices": ["/dev/sda"]}, "devices"),
        ({"cap_add": ["CHOWN", "SYS_ADMIN"]}, "cap_add"),
        ({"cap_add": ["ALL"]}, "cap_add"),
        ({"cgroup": "host"}, "cgroup"),
        ({"ipc": "host"}, "ipc"),
        ({"network_mode": "host"}, "network_mode"),
        ({"userns_mode": "host"}, "userns_mode"),
        ({"uts": "host"}, "uts"),
        ({"security_opt": ["seccomp=unconfined"]}, "security_opt"),
        (
            {"deploy": {"resources": {"reservations": {"devices": [{"driver": "nvidia"}]}}}},
            "deploy.resources.reservations.devices",
        ),
        ({"volumes": [{"type": "npipe"}]}, "volumes.type"),
        ({"future": False}, "future"),
        ({"deploy": {"restart_policy": {"future": 1}}}, "deploy.restart_policy.future"),
        ({"networks": {"ring": {"future": 1}, "other": None}}, "networks.future"),
        ({"volumes": ["/a", {"bind": {"future": 1}}]}, "volumes.bind.future"),
    ],
)
def test_a_setting_that_is_not_known_to_be_safe_is_rejected(setting, key):
    entry = {"image": "shop", "cap_drop": ["ALL"], "umask": 0, "x-note": 1, "gpus": None}
    entry |= {"networks": {"ring": {"use_service_name_alias": False}}, **setting}
    found = keys.findings(entry, "services.*")
    assert [each.key for each in found if each.rule.rejection] == [key]


def test_the_reference_names_every_key_that_is_not_kept():
    _, _, table = REFERENCE.read_text().partition("#### Compose keys")
    rows = {
        treatment: " ".join(re.findall(rf"(?m)^\| {treatment} \|.*", table))
        for treatment in ("Changed", "Rejected")
    }
    for section in keys.TABLE.values():
        for key, rule in section.items():
            if rule != keys.KEPT:
                assert re.search(
                    rf"[`.]{key}`", rows["Rejected" if rule.rejection else "Changed"]
                )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "from --platform=$P docker.io/library/base:latest as a",
            "from --platform=$P NEW as a\n",
        ),
        ("FROM \\\n# why\n  base\nRUN x", "FROM   NEW\nRUN x"),
        ("# escape=`\nFROM `\r\n base\r\n", "# escape=`\nFROM  NEW\n"),
        ("ARG A=ba B=${A}se\nFROM $B\n", "ARG A=ba B=${A}se\nFROM NEW\n"),
        ('ARG GIVEN=x\nFROM "${NONE:-$GIVEN}"\n', "ARG GIVEN=x\nFROM NEW\n"),
        ("FROM x\nCOPY --link --from=base a b\n", "FROM x\nCOPY --link --from=NEW a b\n"),
        (
            "FROM x\nRUN --mount=from=base,dst=/a ls\n",
            "FROM x\nRUN --mount=from=NEW,dst=/a ls\n",
        ),
        ("FROM x AS base\nFROM base\nCOPY --from=base a b\n", None),
        (
            "FROM base:2\nRUN echo \\\nFROM base\nRUN <<'E' psql\nFROM base\nE\n# FROM base",
            None,
        ),
    ],
)
def test_only_references_to_an_image_are_replaced(text, expected):
    def replacement(image):
        return "NEW" if full_name(image) == "base:latest" else None

    assert with_images(text, {"GIVEN": "base"}, replacement) == (expected or text)


def test_images_are_built_after_their_bases():
    def built(text, **build):
        return {"build": {"context": "/", "dockerfile_inline": text, **build}}

    entries = {
        "app": built("FROM tools", additional_contexts={"tools": "service:tools"}),
        "tools": built("FROM shop-middle"),
        "middle": built("FROM alias:1"),
        "base": built("FROM scratch", tags=["alias:1"]) | {"image": "tools"},
        "unused": built("FROM scratch"),
    }
    with Builds("shop", entries).plan(["app"], "private", {}) as (services, groups):
        assert groups == [["base"], ["middle"], ["tools"], ["app"]]
        text = Path(services["middle"]["build"]["dockerfile"]).read_text()
        assert text == f"FROM {services['base']['image']}\n"
        assert "tags" not in services["base"]["build"]
    for unclear in (built("FROM $${A%b}"), {"build": {"context": "https://a.invalid/b.git"}}):
        plan = Builds("shop", entries | {"app": unclear}).plan(["app"], "private", {})
        with pytest.raises(RequestError, match="could be outdated"), plan:
            pass


def test_each_node_can_have_its_own_port():
    assert DockerOptions(port=7).ports_of(["a", "b"]) == {"a": 7, "b": 7}
    assert DockerOptions(port="7,8").ports_of(["b", "a"]) == {"b": 7, "a": 8}
    for value in ("7,8,9", "7,x", 70_000, -1, True):
        with pytest.raises(RequestError, match="for option port"):
            DockerOptions(port=value).ports_of(["a", "b"])
