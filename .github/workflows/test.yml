name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Allow the user namespaces of rootless agents
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Let the users of tasks reach the checkout
        run: chmod o+x "$HOME"
      # Many tests need root. Some call git, which refuses another user's repository.
      - name: make test
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$PATH" make test
      - name: make test-e2e
        run: sudo env "PATH=$PATH" make test-e2e
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: .tools/logs/
          include-hidden-files: true
