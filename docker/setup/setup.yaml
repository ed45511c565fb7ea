# The buckets, users, groups, policies and settings of the Compose cluster. Running nodes apply
# changes to this file. They see this directory at /setup. See docs/deploy/setup-file.md.
buckets:
  - name: demo
