name: splitbrain drill
description: >-
  Runs a splitbrain drill, which is a set of fault-injection scenarios with expected verdicts.
  Uploads a summary, and the reports of the runs that did not have their expected verdict.

inputs:
  drill:
    description: The path of the drill file, such as drills/nightly.toml
    required: true
  python-version:
    description: The Python version to use
    default: "3.12"
  args:
    description: >-
      Additional options for splitbrain drill, such as --shard 1/4 --deadline 30m. Quotes and
      backslashes work as in a shell. Variables, commands and wildcards are not expanded.
    default: ""
  extras:
    description: Comma-separated list of splitbrain extras to install, such as postgres,power
    default: ""
  artifact:
    description: The name of the uploaded artifact. It must be unique within the workflow.
    default: splitbrain-drill

outputs:
  exit-code:
    description: >-
      The drill's exit code: 0 if all scenarios passed, 1 if a scenario failed, 2 if the input was
      invalid, 3 if a verdict was unknown, or 4 if a scenario could not be run.
    value: ${{ steps.drill.outputs.exit-code }}

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      id: python
      with:
        python-version: ${{ inputs.python-version }}
        update-environment: false

    - name: Install splitbrain
      shell: bash
      env:
        ACTION_PATH: ${{ github.action_path }}
        EXTRAS: ${{ inputs.extras }}
        PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        # On a self-hosted runner, this Python may not find its shared library by itself.
        [ -z "$PYTHON" ] || export LD_LIBRARY_PATH="${PYTHON%/bin/*}/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
        # pip only warns about an unknown extra, so the names are checked first.
        requirement=$("${PYTHON:-python3}" -I -c '
        import os, sys, tomllib
        path = os.environ["ACTION_PATH"]
        with open(f"{path}/pyproject.toml", "rb") as file:
            known = tomllib.load(file)["project"]["optional-dependencies"]
        extras = os.environ.get("EXTRAS", "").lower().replace(",", " ").split()
        for extra in extras:
            if extra not in known:
                print(f"extras: unknown extra {extra!r}; choose from:", *known, file=sys.stderr)
                sys.exit(2)
        print(path + ("[" + ",".join(extras) + "]" if extras else ""))
        ')
        "${PYTHON:-python3}" -I -m venv "$RUNNER_TEMP/splitbrain"
        "$RUNNER_TEMP/splitbrain/bin/python" -I -m pip install "$requirement"

    - name: Drill
      id: drill
      shell: bash
      env:
        DRILL: ${{ inputs.drill }}
        ARGS: ${{ inputs.args }}
        PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        [ -z "$PYTHON" ] || export LD_LIBRARY_PATH="${PYTHON%/bin/*}/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
        # Python splits args into words and appends them to the command, so no shell interprets them.
        # It also forwards signals, because a canceled job signals only this process.
        exec "${PYTHON:-python3}" -I -c '
        import os, shlex, signal, subprocess, sys
        try:
            words = shlex.split(os.environ["ARGS"].replace("\\\n", ""))
        except ValueError as error:
            print(f"args: {error}; check its quotes and backslashes", file=sys.stderr)
            code = 2
        else:
            drill = subprocess.Popen(sys.argv[1:] + words)
            for kind in (signal.SIGINT, signal.SIGTERM):
                signal.signal(kind, lambda number, _: drill.send_signal(number))
            code = drill.wait()
            code = 128 - code if code < 0 else code
        with open(os.environ["GITHUB_OUTPUT"], "a") as output:
            print(f"exit-code={code}", file=output)
        sys.exit(code)
        ' "$RUNNER_TEMP/splitbrain/bin/splitbrain" drill "$DRILL" \
          --results-dir "$RUNNER_TEMP/splitbrain-store" \
          --archive "$RUNNER_TEMP/splitbrain-failed.tar.gz"

    - name: Upload the reports
      if: always()
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.artifact }}
        path: |
          ${{ runner.temp }}/splitbrain-failed.tar.gz
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/index.html
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/junit.xml
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/summary.md
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/drill.json
        if-no-files-found: warn
