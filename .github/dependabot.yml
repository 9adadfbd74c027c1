# workflows/pins.yml updates the Python packages, because their pins must be resolved together.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    commit-message: {prefix: dependencies}
    groups:
      actions: {patterns: ["*"]}
  - package-ecosystem: npm
    directory: /examples/node
    schedule: {interval: monthly}
    commit-message: {prefix: dependencies}
    groups:
      node: {patterns: ["*"]}
