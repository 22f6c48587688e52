# The configuration of the documentation site.  `make docs` builds it with Zensical.
site_name: splitbrain
site_description: Jepsen-style testing for databases and distributed services, in Python

theme:
  font: false
  features: [content.code.copy, navigation.indexes, navigation.tabs, search.highlight]

markdown_extensions:
  - toc: {permalink: true}
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

nav:
  - Home: README.md
  - Getting started:
      - getting-started/first-test.md
      - getting-started/sweep-your-application.md
      - getting-started/own-service.md
      - getting-started/simulate-your-service.md
  - Guides:
      - Run tests:
          - guides/running.md
          - guides/faults.md
          - guides/schedules.md
          - guides/triggers.md
          - guides/long-runs.md
          - guides/containers.md
          - guides/ssh.md
      - Faults:
          - guides/clocks.md
          - guides/fault-sequences.md
          - guides/client-faults.md
          - guides/power-loss.md
          - guides/disk-faults.md
          - guides/routine-operations.md
          - guides/versions.md
      - Test particular features:
          - guides/sql-variants.md
          - guides/predicates.md
          - guides/watches.md
      - Test another system:
          - guides/add-a-database.md
          - guides/stacks.md
          - guides/client-programs.md
          - guides/maelstrom.md
          - guides/plugins.md
          - guides/custom-faults.md
      - Automate tests:
          - guides/pytest.md
          - guides/python.md
          - guides/drills.md
          - guides/ci.md
      - Search for bugs:
          - guides/sweeps.md
          - guides/python-simulation.md
          - guides/hunting.md
          - guides/dask.md
          - guides/shrinking.md
      - Analyze results:
          - guides/checking-histories.md
          - guides/serve.md
          - guides/comparing.md
          - guides/experiments.md
  - Databases:
      - databases/README.md
      - databases/published-findings.md
      - databases/existing-servers.md
      - databases/postgres.md
      - databases/mysql.md
      - databases/mongodb.md
      - databases/etcd.md
      - databases/redis.md
      - databases/redis-cluster.md
      - databases/rabbitmq.md
      - databases/zookeeper.md
      - databases/nats.md
      - databases/tikv.md
  - Concepts:
      - concepts/histories.md
      - concepts/linearizability.md
      - concepts/isolation.md
      - concepts/fault-models.md
      - concepts/verdicts.md
      - concepts/simulation.md
      - concepts/glossary.md
  - Reference:
      - reference/cli.md
      - reference/options.md
      - reference/exit-codes.md
      - reference/platforms.md
      - reference/workloads.md
      - reference/faults.md
      - reference/sequences.md
      - reference/sweeps.md
      - reference/anomalies.md
      - reference/models.md
      - reference/workload-models.md
      - reference/systems.md
      - reference/api.md
      - reference/generators.md
      - reference/history-formats.md
      - reference/json.md
      - performance.md
  - minitikv:
      - minitikv/README.md
      - minitikv/reads.md
      - minitikv/transactions.md
      - minitikv/regions.md
      - minitikv/bugs.md
      - minitikv/claims.md
      - minitikv/up.md
      - minitikv/cluster-files.md
      - minitikv/kubernetes.md
      - minitikv/client.md
      - minitikv/mysql-front-end.md
      - minitikv/mongodb-front-end.md
      - minitikv/edge.md
