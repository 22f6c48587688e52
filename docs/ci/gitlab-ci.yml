# Runs a splitbrain drill every night.  Copy this into .gitlab-ci.yml or include it, and create a
# pipeline schedule (Build > Pipeline schedules).
#
# The drill is split into four jobs.  Each job shows its runs in the pipeline's Tests tab, and uploads the
# report, history and logs of every unexpected result.  Failed seeds are cached and run first the next night.
chaos:
  image: python:3.12-slim
  parallel: 4
  # This is longer than the drill's deadline, so that the last run can finish and be uploaded.
  timeout: 60 minutes
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
    - if: $CI_PIPELINE_SOURCE == "web"
  variables:
    # The argument for pip install: this checkout, or "splitbrain @ git+https://git.example.com/splitbrain.git@main"
    # (which requires git in the image).
    SPLITBRAIN: .
    DRILL: drills/nightly.toml
    DEADLINE: 45m
  before_script:
    - python -m venv .splitbrain/venv
    - . .splitbrain/venv/bin/activate
    - python -m pip install "$SPLITBRAIN"
    - splitbrain doctor
  script:
    - mkdir -p .splitbrain/seeds
    - >
      splitbrain drill "$DRILL"
      --shard "$CI_NODE_INDEX/$CI_NODE_TOTAL"
      --deadline "$DEADLINE"
      --seeds .splitbrain/seeds/seeds.toml
      --archive failed.tar.gz
  # An undecided scenario (exit code 3) only causes a warning.  All other errors fail the job.
  allow_failure:
    exit_codes: 3
  cache:
    key: splitbrain-seeds-$CI_NODE_INDEX
    paths:
      - .splitbrain/seeds
    when: always
  artifacts:
    when: always
    expire_in: 30 days
    name: drill-$CI_NODE_INDEX
    # The pages are also listed separately, in case the job is killed before it writes the archive.
    paths:
      - failed.tar.gz
      - store/drills/*/2*/index.html
      - store/drills/*/2*/junit.xml
      - store/drills/*/2*/summary.md
      - store/drills/*/2*/drill.json
    reports:
      junit: store/drills/*/2*/junit.xml
