name: pins

on:
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

jobs:
  # This job installs packages that nobody has reviewed, so it cannot write to the repository.
  resolve:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make pins
      - uses: actions/upload-artifact@v4
        with:
          name: pins
          path: tools/constraints.txt

  propose:
    needs: resolve
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      actions: write
      contents: write
      pull-requests: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          name: pins
          path: ${{ runner.temp }}/pins
      - name: Open or update the pull request
        env:
          GH_TOKEN: ${{ github.token }}
          BRANCH: update-pins
          TITLE: "dependencies: update the pinned Python packages"
        run: |
          cp "$RUNNER_TEMP/pins/constraints.txt" tools/constraints.txt
          if git diff --quiet; then exit 0; fi
          git config user.name "github-actions[bot]"
          git config user.email "41898282+github-actions[bot]@users.noreply.github.com"
          git commit --message "$TITLE" tools/constraints.txt
          git push --force origin "HEAD:refs/heads/$BRANCH"
          if [ "$(gh pr list --head "$BRANCH" --json number --jq length)" = 0 ]; then
            gh pr create --head "$BRANCH" --title "$TITLE" --body "Merge this when the workflows test and bundle have passed on its branch. The next update overwrites the branch."
          fi
          # A pull request that a workflow opens does not start other workflows by itself.
          gh workflow run test.yml --ref "$BRANCH"
          gh workflow run bundle.yml --ref "$BRANCH"
