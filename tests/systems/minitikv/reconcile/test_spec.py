import pytest

from splitbrain.errors import MalformedFile
from splitbrain.systems.minitikv.reconcile.spec import (
    RULES,
    InvalidSpec,
    check_change,
    read_spec,
    spec_of,
)


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("stores = 2\n\nreplicas = 3\n", 3, "3 replicas require at least 3 stores"),
        ("stores = 5\nreplicas = 4\n", 2, "expected an odd number"),
        ("stors = 3\n", 1, "did you mean stores?"),
        ("stores = 5\nmax_stores = 4\n", 2, "less than stores"),
        ("stores = 'three'\n", 1, "Expected `int`, got `str`"),
        ("# x\nplacement_drivers = 2\n", 2, "Invalid enum value 2"),
        ("[recovery]\nrestart_after = '1s'\nreplace_after = 'soon'\n", 3, "invalid duration"),
        ("[recovery]\nreplace_after = '1s'\n", 2, "not longer than restart_after"),
        ("stores = 3\n[[rules]]\nmetric = 'disk'\nabove = 80\n", 4, "Write 80% as 0.8"),
        ("[[rules]]\nmetric = 'disk'\nabove = 0.8\nevry = '5m'\n", 4, "did you mean every?"),
        ("keep_versions = '1s'\n", 1, "the maximum duration of a transaction"),
        ("sites = ['a', 'a']\n", 1, "duplicate name"),
        ("\nstores = \n", 2, "invalid TOML"),
    ],
)
def test_invalid_file_is_rejected_with_its_line_number(tmp_path, text, line, message):
    path = tmp_path / "cluster.toml"
    path.write_text(text)
    with pytest.raises(MalformedFile) as raised:
        read_spec(path)
    assert raised.value.line == line, raised.value
    assert message in str(raised.value)
    assert "\n" not in str(raised.value)


def test_omitted_keys_have_the_documented_defaults(tmp_path):
    path = tmp_path / "cluster.toml"
    path.write_text("max_stores = 8\n")
    spec = read_spec(path)
    assert (spec.stores, spec.store_limit, spec.replicas, spec.rules) == (3, 8, 3, RULES)
    assert spec_of({"rules": []}).rules == ()


def test_replicas_cannot_change_after_creation():
    spec = spec_of({"stores": 5})
    check_change(spec, spec_of({"stores": 3, "max_stores": 9}))
    with pytest.raises(InvalidSpec, match="cannot change from 3 to 5"):
        check_change(spec, spec_of({"stores": 5, "replicas": 5}))
