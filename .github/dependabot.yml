version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: { interval: weekly }
    groups:
      compatible: { update-types: [minor, patch] }
  - package-ecosystem: npm
    directory: /src/server/console/web
    schedule: { interval: weekly }
    groups:
      compatible: { update-types: [minor, patch] }
  # These pins depend on each other, so they are updated together.
  - package-ecosystem: pip
    directory: /cluster-tests
    schedule: { interval: monthly }
    groups:
      test-tools: { patterns: ["*"] }
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule: { interval: monthly }
    groups:
      actions: { patterns: ["*"] }
