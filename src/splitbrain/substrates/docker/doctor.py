"""What ``splitbrain doctor`` reports about the ``docker`` substrate."""

from __future__ import annotations

import contextlib

from splitbrain.contracts.substrate_capabilities import DoctorRow
from splitbrain.errors import SplitbrainError
from splitbrain.substrates.docker.image import connect, engine_errors, find, image_tag


def engine_rows() -> list[DoctorRow]:
    """Report on the Docker engine and the node image."""
    rows: list[DoctorRow] = []
    try:
        with contextlib.closing(connect()) as client, engine_errors("querying its version"):
            rows.append(("engine", "yes", str(client.version()["Version"])))
            image = find(client)
    except SplitbrainError as error:
        return [*rows, ("engine", "no", str(error))]
    if image is not None and image.current:
        note = f"{image.tag}, {image.size_bytes / 1e6:.0f} MB, based on {image.base}"
        return [*rows, ("image", "yes", note)]
    state = f"{image_tag()} is {'out of date' if image is not None else 'missing'}"
    remedy = "the next run builds it, or run splitbrain image build"
    return [*rows, ("image", "no", f"{state}; {remedy}")]
