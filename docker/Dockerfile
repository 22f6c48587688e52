# The image for nodes that run in containers. `splitbrain image build` creates the build context:
#
#   dependencies/*.whl   the node's dependencies, built for the base image's Python
#   splitbrain/*.whl     the part of splitbrain that a node runs
#
# This file avoids BuildKit features (mounts, here-documents), so that the Docker API's classic
# builder can build it. If the base image has all the tools, the build needs no network access.
ARG BASE_IMAGE=python:3.11-slim
FROM ${BASE_IMAGE}
# The node's data volume inherits this directory's permissions, and must be writable by any user.
RUN mkdir -p /splitbrain/data && chmod 1777 /splitbrain/data

ENV PATH=/opt/splitbrain/bin:${PATH} PYTHONUNBUFFERED=1

RUN set -e; missing=""; \
    command -v ip >/dev/null || missing="$missing iproute2"; \
    command -v iptables >/dev/null || missing="$missing iptables"; \
    command -v ps >/dev/null || missing="$missing procps"; \
    python3 -c "import ensurepip, venv" 2>/dev/null || missing="$missing python3-venv"; \
    if [ -n "$missing" ]; then \
        apt-get update -q; \
        apt-get install -q -y --no-install-recommends $missing; \
        rm -rf /var/lib/apt/lists/*; \
    fi

# splitbrain replaces this line with a command that installs the packages of the system under test.

# Dependencies rarely change, so they come first and stay cached when only splitbrain changes.
COPY dependencies /tmp/dependencies
RUN python3 -m venv /opt/splitbrain && \
    /opt/splitbrain/bin/pip install -q --no-index --no-deps --no-cache-dir /tmp/dependencies/*.whl
COPY splitbrain /tmp/splitbrain
RUN /opt/splitbrain/bin/pip install -q --no-index --no-deps --no-cache-dir /tmp/splitbrain/*.whl
