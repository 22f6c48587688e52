"""The reference for systems is complete, and the fragments of systems in the docs work."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest

import splitbrain as sb
from splitbrain.contracts.deployment import PROTOCOLS
from splitbrain.contracts.routine import PARAMETERS
from splitbrain.runner.catalog import builtin, with_system_options

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/reference/systems.md").read_text()


def defined(page, text, **names):
    """Execute the page's only code block that contains the text, and return its variables."""
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    (block,) = (each for each in blocks if text in each)
    variables = {"__name__": __name__, "sb": sb, **names}
    exec(block, variables)
    return variables


def test_every_member_is_documented():
    names = {*PARAMETERS, *sb.Deployment.__annotations__}
    for owner in (sb.SystemUnderTest, sb.Deployment, *PROTOCOLS):
        names.update(vars(owner))
    documented = set(re.findall(r"`(?:await )?(\w+)[`(]", PAGE))
    assert {name for name in names if not name.startswith("_")} <= documented


def test_the_fault_models_are_valid():
    models = re.findall(r"^\| `(sb\.FaultModel.*?)` ", PAGE, re.MULTILINE)
    assert {type(eval(model)) for model in models} == {sb.FaultModel}


def test_variations_become_options_and_reach_the_program():
    system = defined("reference/systems.md", "sb.Variations", Client=object)["MyStore"]
    options = with_system_options(builtin(), [system]).options
    assert options["my-store.snapshot-every"].description.endswith("Hunts try 1, 10, 100.")
    assert system.variations.options.keys() <= options.keys()
    given = {"my-store.cache-mb": 1, "my-store.snapshot-every": 10}
    spec = sb.TestSpec(workload="register", options=given)
    program = system().program(spec, SimpleNamespace(address="a:1"), {})
    assert program.argv[1:] == ("--listen=a:1", "--cache-mb=1", "--snapshot-every=10")


def test_the_typed_deployment_implements_its_protocol():
    system = defined("reference/systems.md", "sb.protocols", Client=object)["Store"]
    assert isinstance(system.Deployment(), sb.protocols.LeaderCheck)


class Buckets:
    """A client of an in-memory server."""

    buckets = {"": {}}  # noqa: RUF012

    def __init__(self, address, timeout_s, retries=False, bucket=""):
        self.data = self.buckets[bucket]

    def create_bucket(self, name):
        self.buckets[name] = {}

    def delete_bucket(self, name):
        del self.buckets[name]

    async def get(self, key):
        return self.data.get(key)

    async def put(self, key, value):
        self.data[key] = value

    async def delete(self, key):
        self.data.pop(key, None)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("page", "options"), [("systems", {}), ("client-faults", {"driver-retries": True})]
)
def test_deployments_run_on_existing_servers_and_leave_no_data(page, options, tmp_path):
    names = defined(f"reference/{page}.md", "def open_client", Client=Buckets)
    system = names.get("Shop") or type(
        "Store", (sb.SystemUnderTest,), {"Deployment": names["Deployment"]}
    )
    settings = {"on": "local", "endpoints": "a:1", "time_limit": 1, "results_dir": tmp_path}
    assert sb.run("register", system=system, options=options, **settings).valid
    assert Buckets.buckets == {"": {}}


def test_no_page_or_example_uses_the_base_classes_of_earlier_releases():
    old = re.compile(r"\b(Program|Endpoint|Namespaced|Sql)System\b|\b(sb|splitbrain)\.System\b")
    files = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")]
    files += [*(ROOT / "examples").rglob("*.py"), *ROOT.glob("src/splitbrain/skeletons/*.j2")]
    assert [path.name for path in files if old.search(path.read_text())] == []
