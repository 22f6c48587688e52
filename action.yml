name: splitbrain drill
description: >-
  Runs a drill: scenarios of a distributed system under faults, each with its seeds, and says which came
  out as expected. Uploads the reports of those that did not.

inputs:
  drill:
    description: The drill's file, such as drills/nightly.toml
    required: true
  python-version:
    description: The version of Python to run with
    default: "3.12"
  args:
    description: >-
      More options of splitbrain drill, such as --shard 1/4 --deadline 30m. Quotes and backslashes group
      words as in a shell. Variables, commands and wildcards are not expanded.
    default: ""
  extras:
    description: Extras of splitbrain to install, separated by commas, such as postgres,power
    default: ""
  artifact:
    description: Name of the artifact; jobs of one workflow need one each
    default: splitbrain-drill

outputs:
  exit-code:
    description: 0 all as expected, 1 one was not, 2 malformed, 3 one undecided, 4 one could not be run
    value: ${{ steps.drill.outputs.exit-code }}

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version: ${{ inputs.python-version }}

    - name: Install splitbrain
      shell: bash
      env:
        ACTION_PATH: ${{ github.action_path }}
        EXTRAS: ${{ inputs.extras }}
      run: |
        # pip only warns about an unknown extra, so the names are checked first.
        requirement=$(python3 -I -c '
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
        python3 -I -m venv "$RUNNER_TEMP/splitbrain"
        "$RUNNER_TEMP/splitbrain/bin/python" -I -m pip install "$requirement"

    - name: Drill
      id: drill
      shell: bash
      env:
        DRILL: ${{ inputs.drill }}
        ARGS: ${{ inputs.args }}
      run: |
        # Python splits args into words and appends them to the command, so no shell interprets them.
        code=0
        python3 -I -c '
        import os, shlex, sys
        try:
            words = shlex.split(os.environ["ARGS"].replace("\\\n", ""))
        except ValueError as error:
            print(f"args: {error}; check its quotes and backslashes", file=sys.stderr)
            sys.exit(2)
        os.execv(sys.argv[1], sys.argv[1:] + words)
        ' "$RUNNER_TEMP/splitbrain/bin/splitbrain" drill "$DRILL" \
          --store "$RUNNER_TEMP/splitbrain-store" \
          --archive "$RUNNER_TEMP/splitbrain-failed.tar.gz" || code=$?
        echo "exit-code=$code" >> "$GITHUB_OUTPUT"
        exit "$code"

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
