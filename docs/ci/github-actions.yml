# Runs a splitbrain drill every night.  Copy this file to .github/workflows/chaos.yml.
#
# The drill is split into four jobs.  Each job adds its results to the workflow summary, and uploads the
# report, history and logs of every unexpected result.  Failed seeds are cached and run first the next night.
name: chaos

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      drill:
        description: The drill's file
        default: drills/nightly.toml

permissions:
  contents: read

jobs:
  drill:
    name: drill ${{ matrix.shard }}
    runs-on: ubuntu-latest
    # This is longer than the drill's deadline, so that the last run can finish and be uploaded.
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    env:
      # The argument for pip install: this checkout, or "splitbrain @ git+https://git.example.com/splitbrain.git@main".
      SPLITBRAIN: .
      DRILL: ${{ inputs.drill || 'drills/nightly.toml' }}
      SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
      DEADLINE: 45m
    steps:
      - uses: actions/checkout@v7

      - uses: actions/setup-python@v7
        with:
          python-version: "3.12"

      - name: Install splitbrain
        run: |
          python -m pip install "$SPLITBRAIN"
          splitbrain doctor

      - name: Restore failed seeds
        uses: actions/cache/restore@v5
        with:
          path: .splitbrain
          key: splitbrain-seeds-${{ matrix.shard }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: splitbrain-seeds-${{ matrix.shard }}-

      - name: Drill
        run: |
          mkdir -p .splitbrain
          # With exec, the drill receives the signals of a canceled job.
          exec splitbrain drill "$DRILL" \
            --shard "$SHARD" \
            --deadline "$DEADLINE" \
            --seeds .splitbrain/seeds.toml \
            --archive failed.tar.gz

      - name: Save failed seeds
        if: always()
        uses: actions/cache/save@v5
        with:
          path: .splitbrain
          key: splitbrain-seeds-${{ matrix.shard }}-${{ github.run_id }}-${{ github.run_attempt }}

      - name: Upload the reports
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: drill-${{ matrix.shard }}
          # The pages are also listed separately, in case the job is killed before it writes the archive.
          path: |
            failed.tar.gz
            store/drills/*/2*/index.html
            store/drills/*/2*/junit.xml
            store/drills/*/2*/summary.md
            store/drills/*/2*/drill.json
          if-no-files-found: warn
          retention-days: 30
