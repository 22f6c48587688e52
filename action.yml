name: splitbrain
description: >-
  Runs a splitbrain drill, hunt or sweep, or tests that use splitbrain's pytest plugin, and uploads
  the reports.

inputs:
  command:
    description: What to run, which is drill, hunt, sweep or pytest
    default: drill
  drill:
    description: >-
      The path of the drill file, such as drills/nightly.toml. The command drill requires it.
    default: ""
  python-version:
    description: The Python version to use
    default: "3.12"
  args:
    description: >-
      Additional arguments for the command, such as --shard 1/4 --deadline 30m. Quotes and
      backslashes work as in a shell. Variables, commands and wildcards are not expanded.
    default: ""
  extras:
    description: Comma-separated list of splitbrain extras to install, such as postgres,power
    default: ""
  packages:
    description: >-
      Additional arguments for pip install, such as -r requirements.txt. They install what the
      tests and the application need, and are split like args.
    default: ""
  artifact:
    description: >-
      The name of the uploaded artifact. It must be unique within the workflow. The default is
      splitbrain- followed by the command, such as splitbrain-drill.
    default: ""

outputs:
  exit-code:
    description: >-
      The command's exit code: 0 if everything passed, 1 if a test failed, 2 if the input was
      invalid, 3 if a verdict was unknown, or 4 if a test could not be run. pytest has its own codes.
    value: ${{ steps.command.outputs.exit-code }}
  junit:
    description: The path of the JUnit XML file, if the command is sweep or pytest
    value: ${{ steps.command.outputs.junit }}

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
        COMMAND: ${{ inputs.command }}
        EXTRAS: ${{ inputs.extras }}
        PACKAGES: ${{ inputs.packages }}
        PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        # On a self-hosted runner, this Python may not find its shared library by itself.
        [ -z "$PYTHON" ] || export LD_LIBRARY_PATH="${PYTHON%/bin/*}/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
        exec "${PYTHON:-python3}" -I "$ACTION_PATH/scripts/action.py" install

    - name: Run the command
      id: command
      shell: bash
      env:
        ACTION_PATH: ${{ github.action_path }}
        COMMAND: ${{ inputs.command }}
        DRILL: ${{ inputs.drill }}
        ARGS: ${{ inputs.args }}
        PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        [ -z "$PYTHON" ] || export LD_LIBRARY_PATH="${PYTHON%/bin/*}/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
        exec "${PYTHON:-python3}" -I "$ACTION_PATH/scripts/action.py" run

    # A canceled job is killed after a few seconds, which may be too short to remove everything.
    - name: Clean up
      if: always() && (steps.command.outcome == 'cancelled' || steps.command.outcome == 'failure')
      shell: bash
      env:
        PYTHON: ${{ steps.python.outputs.python-path }}
      run: |
        [ -z "$PYTHON" ] || export LD_LIBRARY_PATH="${PYTHON%/bin/*}/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
        exec "$RUNNER_TEMP/splitbrain/bin/splitbrain" heal

    - name: Upload the reports
      if: always()
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.artifact || format('splitbrain-{0}', inputs.command) }}
        path: |
          ${{ runner.temp }}/splitbrain-failed.tar.gz
          ${{ runner.temp }}/splitbrain-junit.xml
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/index.html
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/junit.xml
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/summary.md
          ${{ runner.temp }}/splitbrain-store/drills/*/2*/drill.json
          ${{ runner.temp }}/splitbrain-store/hunt
          ${{ runner.temp }}/splitbrain-store/*/2*/report.html
          ${{ runner.temp }}/splitbrain-store/sweep/2*/sweep.json
          ${{ runner.temp }}/splitbrain-store/sweep/2*/logs
          ${{ runner.temp }}/splitbrain-store/sweep/2*/runs
          !${{ runner.temp }}/splitbrain-store/**/postmortem/**
        if-no-files-found: warn
