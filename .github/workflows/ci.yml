# Runs .ci/run, which requires root on Debian.  GitHub's runners have Ubuntu, so it runs in a privileged container.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"  # every shard of `make deep`, with the cases of that day of the week
  workflow_dispatch:
    inputs:
      shard:
        description: A shard of `make deep` to run instead of the usual tests, such as databases, or all
        default: ""
      rotation:
        description: The shard's cases, as a day of the week from 1 to 7, or all. The default is today.
        default: ""

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}-${{ inputs.shard }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      shards: ${{ steps.shards.outputs.list }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: List the shards. An empty name stands for the usual tests.
        id: shards
        env:
          SHARDS: ${{ github.event_name == 'schedule' && 'all' || inputs.shard }}
        run: |
          if [ "$SHARDS" = all ]; then
            SHARDS="$(make --silent shards)"
          fi
          echo "list=$(jq -cn '[env.SHARDS // "" | scan("[^ ]+")] | if . == [] then [""] else . end')" >>"$GITHUB_OUTPUT"

  test:
    needs: plan
    name: ${{ matrix.shard || 'test' }}
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(needs.plan.outputs.shards) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: Install Rust
        run: rustup toolchain install 1.100 --profile minimal

      - name: Prepare the kernel
        run: |
          # Ubuntu forbids the user namespaces in which ordinary users inject network faults.
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          if ! sudo modprobe sch_netem; then
            sudo apt-get update
            sudo apt-get install -y "linux-modules-extra-$(uname -r)"
          fi
          sudo modprobe -a sch_netem br_netfilter fuse

      - name: Run .ci/run on Debian
        env:
          SHARD: ${{ matrix.shard }}
          ROTATION: ${{ inputs.rotation }}
        # The image is Debian 12, with Python 3.13 for `.ci/elsewhere deep`.  Docker's storage needs a volume,
        # because overlay file systems cannot be nested.
        run: |
          docker run --rm --init --privileged --shm-size 2g --env ROTATION \
            --volume /var/lib/docker \
            --volume "$GITHUB_WORKSPACE:/checkout:ro" \
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            --volume "$(rustc +1.100 --print sysroot):/opt/rust:ro" \
            python:3.13-bookworm /checkout/.github/in-container ${SHARD:+nightly "$SHARD"}
