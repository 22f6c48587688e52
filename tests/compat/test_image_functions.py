"""The released Docker image functions still accept ``operator`` and ``told``."""

from splitbrain.commands.image import build_image
from splitbrain.substrates.docker import image


def test_old_parameters_are_forwarded_to_the_current_functions(monkeypatch) -> None:
    assert image.default_tag().startswith("splitbrain-node:")
    assert image.default_tag(operator=True).startswith("splitbrain-operator:")
    for name in ("build_image", "ensure_image", "timed_build"):
        monkeypatch.setattr(image, name, lambda *_, **settings: settings)
    assert image.ensure(None, tag="t", told=print) == {"tag": "t", "on_step": print}
    built = image.build(None, operator=True, told=print)
    assert (built["variant"].name, built["on_step"]) == ("operator", print)
    timed = build_image(told=print)
    assert (timed["variant"].name, timed["report"]) == ("node", print)
