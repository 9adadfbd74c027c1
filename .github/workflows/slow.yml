name: slow

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      # Each slow part gets a job.
      - id: list
        run: |
          python3 - >> "$GITHUB_OUTPUT" <<'END'
          import json
          from tools.checklist import SUITES

          jobs = [
              {"name": check.name, "suite": suite}
              for suite in ("test-all", "test-hosts")
              for check in SUITES[suite]
          ]
          print(f"jobs={json.dumps(jobs)}")
          END

  test:
    name: ${{ matrix.name }}
    needs: list
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      max-parallel: 8  # Leaves runners for pull requests.
      matrix:
        include: ${{ fromJSON(needs.list.outputs.jobs) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0  # The upgrade tests install earlier releases.
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Free disk space for PyTorch and the guests
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
      - name: Allow the user namespaces of rootless agents
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Let the users of tasks reach the checkout
        run: chmod o+x "$HOME"
      # tools/check.py stops a part after 3 hours. GitHub stops a job after 6, without our logs.
      - name: make ${{ matrix.suite }}
        timeout-minutes: 300
        env:
          SUITE: ${{ matrix.suite }}
          PARTS: ${{ matrix.name }}
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" PIP_NO_CACHE_DIR=1 make "$SUITE" PART="$PARTS"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.name }}
          path: .tools/logs/
          include-hidden-files: true
