# The documentation site. `make site` builds it into build/site. Add each new page of docs/ to `nav`.
site_name: Intertie
site_description: Run AI tasks on the GPU, NPU and CPU pools of independent operators.
site_dir: build/site
use_directory_urls: false  # so that pages also open from disk; only the search needs a web server
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # the site loads nothing from other servers
  icon: {logo: material/transmission-tower}
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
extra_css: [assets/site.css]

hooks: [tools/docs/site.py]
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [client]
          options:
            filters: ["!^_"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            docstring_section_style: list
            show_bases: false
            show_root_heading: true
            show_source: false
markdown_extensions:
  - attr_list
  - md_in_html
  - tables
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ''}
  - toc:
      permalink: true
      toc_depth: 4
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub

nav:
  - Start:
      - Home: README.md
      - Set up a lab: start/lab.md
      - 搭建实验室: start/lab.zh-CN.md
      - Your first GPU: start/first-gpu.md
      - Web console: start/console.md
      - Troubleshooting: start/troubleshooting.md
      - Comparison with other systems: start/comparison.md
      - Status: status.md
      - Glossary: start/glossary.md
  - Concepts:
      - Overview: concepts/README.md
      - Routing and capability summaries: concepts/routing.md
      - Membership and trust: concepts/membership.md
      - Residency: concepts/residency.md
      - Failures and moves: concepts/failures.md
      - Metering: concepts/metering.md
  - Run tasks:
      - Get started:
          - "Tutorial: train a model": tasks/training-tutorial.md
          - "Tutorial: workspace to endpoint": tasks/workspace-tutorial.md
          - Coming from Slurm: tasks/from-slurm.md
          - Coming from Kubernetes: tasks/from-kubernetes.md
          - Coming from SkyPilot: tasks/from-skypilot.md
      - How-to guides:
          - Work in a shell or notebook: tasks/workspaces.md
          - Submit from a workspace or task: tasks/submit-from-inside.md
          - Inspect a running task: tasks/debugging.md
          - See what a task ran and used: tasks/task-record.md
          - Change or repeat a task: tasks/update-and-rerun.md
          - Ports, copies and SSH: tasks/connect.md
          - Use images and Python packages: tasks/environments.md
          - Install system packages and extensions: tasks/builds.md
          - Upload files and get results: tasks/files.md
          - See and free stored data: tasks/storage.md
          - Read data sets and weights: tasks/datasets.md
          - Pass secrets: tasks/secrets.md
          - Work in a shared project: tasks/shared-projects.md
          - Request accelerators: tasks/accelerators.md
          - Software and drivers: tasks/drivers.md
          - Get notified: tasks/notifications.md
          - Run on several kinds of chip: tasks/variants.md
          - Require a number format: tasks/number-formats.md
          - Request TFLOPS instead of a model: tasks/compute-units.md
          - Run on several nodes: tasks/gangs.md
          - Train a large model: tasks/large-models.md
          - Resume from checkpoints: tasks/checkpoints.md
          - Keep computing during a move: tasks/moves.md
          - Run sweeps and pipelines: tasks/pipelines.md
          - Start later, or on a schedule: tasks/schedules.md
          - Compare the members of a sweep: tasks/sweeps.md
          - Link tasks across regions: tasks/links.md
          - Serve a model: tasks/services.md
          - Browsers and stock clients: tasks/web-apps.md
          - Serve language models: tasks/models.md
          - Call Python functions: tasks/functions.md
          - Choose trusted regions: tasks/trust.md
          - Keep data in a jurisdiction: tasks/residency.md
          - Stay close to your users: tasks/latency.md
          - Limit the cost of a task: tasks/budgets.md
          - Call the API from other languages: tasks/other-languages.md
          - Submit a task from Go: tasks/go.md
          - Submit a task from Node.js: tasks/node.md
      - In depth:
          - The runtime environment: tasks/runtime-environment.md
          - The sandbox: tasks/sandbox.md
          - Choose a region: tasks/routing.md
          - Move to better regions: tasks/savings.md
          - Get devices and start sooner: tasks/scheduling.md
          - Recover from failures: tasks/failures.md
  - Operate:
      - Get started:
          - "Tutorial: lend your machines": operate/operator-tutorial.md
          - "Tutorial: estimate earnings": operate/twin-tutorial.md
      - Set up:
          - Install: operate/install.md
          - Start or join a federation: operate/joining.md
          - Run a federation in production: operate/production.md
          - Run a lab: operate/run-a-lab.md
          - Run a region: operate/run-a-region.md
          - Lend an existing cluster: operate/existing-clusters.md
          - Install on Kubernetes: operate/kubernetes.md
          - Set up login and rotate CAs: operate/login.md
          - Rotate the signing keys: operate/signing-keys.md
          - Supported hosts: operate/supported-hosts.md
          - Check a node: operate/check-a-node.md
          - Home first: operate/home.md
          - Limit run times: operate/time-limits.md
          - Lend to other federations: operate/partners.md
          - Reserve nodes: operate/reservations.md
          - Run tasks as your Unix accounts: operate/unix-accounts.md
          - See who uses the devices: operate/device-use.md
          - Use a machine that you lend: operate/owner-first.md
          - Size the machines: operate/sizing.md
          - Use PostgreSQL: operate/postgresql.md
          - Work behind a proxy: operate/closed-sites.md
          - Networks and timeouts: operate/networks.md
      - How-to guides:
          - Check health: operate/check-health.md
          - Monitor with Prometheus: operate/monitoring.md
          - Runbooks: operate/runbooks.md
          - Restart and upgrade: operate/upgrade.md
          - Back up and restore: operate/backup.md
          - Read audit logs: operate/audit-logs.md
          - Rehearse a change: operate/change-gate.md
          - Use load forecasts: operate/forecast.md
      - In depth:
          - Security: operate/security.md
          - Report a vulnerability: source/SECURITY.md
          - Health of nodes and devices: operate/node-health.md
          - The digital twin: operate/twin.md
  - Billing:
      - Get started:
          - "Tutorial: verify an invoice": billing/billing-tutorial.md
          - The monthly routine: billing/monthly-routine.md
      - How-to guides:
          - Set up projects and quotas: billing/projects.md
          - Manage accounts and packages: billing/accounts.md
          - Publish prices: billing/tariffs.md
          - Issue and verify invoices: billing/invoices.md
          - Dispute and credit charges: billing/disputes.md
          - Connect a billing system: billing/billing-systems.md
          - Report and export costs: billing/reports.md
          - Settle between operators: billing/settlement.md
      - In depth:
          - What a run pays for: billing/run-costs.md
          - Metering logs: billing/metering.md
          - Archives and retention: billing/retention.md
  - Reference:
      - Task file: reference/task-file.md
      - Input and its limits: reference/limits.md
      - Stored formats: reference/stored-formats.md
      - Stable and preview features: reference/stability.md
      - reference/differences.md
      - Scheduling: reference/scheduling.md
      - Routing: reference/routing.md
      - Checkpoints: reference/checkpoints.md
      - Command line:
          - Overview: reference/cli/README.md
          - submit: reference/cli/submit.md
          - plan: reference/cli/plan.md
          - task: reference/cli/task.md
          - service: reference/cli/service.md
          - workspace: reference/cli/workspace.md
          - secret: reference/cli/secret.md
          - region: reference/cli/region.md
          - ui: reference/cli/ui.md
          - login: reference/cli/login.md
          - join: reference/cli/join.md
          - auth: reference/cli/auth.md
          - project: reference/cli/project.md
          - bill: reference/cli/bill.md
          - status: reference/cli/status.md
          - pool: reference/cli/pool.md
          - admin: reference/cli/admin.md
          - server: reference/cli/server.md
          - dev: reference/cli/dev.md
          - version: reference/cli/version.md
      - Python SDK: reference/sdk.md
      - Protocol: reference/protocol.md
      - gRPC API: reference/api.md
      - Configuration: reference/configuration.md
      - Capability tags: reference/capability-tags.md
      - States: reference/states.md
      - Codes of holds and events: reference/codes.md
      - Errors: reference/errors.md
      - Metrics: reference/metrics.md
      - Authorization: reference/authorization.md
  - Internals:
      - Architecture: internals/architecture.md
      - Guarantees and their tests: internals/guarantees.md
      - How files are stored: internals/trees.md
      - How servers keep and delete data: internals/storage.md
      - What is tested: internals/testing.md
      - Performance: internals/performance.md
      - Data for the benchmarks: internals/benchmark-data.md
      - Design decisions: internals/adr/README.md
      - Contributing: source/CONTRIBUTING.md

# internals/adr/README.md lists these.
not_in_nav: internals/adr/0*.md
