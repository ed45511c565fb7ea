name: Bug report
description: Sarsen fails, loses data, or behaves differently from S3 or MinIO.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        Check `docs/known-issues.md` first. Report vulnerabilities privately, as `SECURITY.md`
        describes. Remove credentials, tokens and presigned URLs from everything that you paste.
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: Include the client and its version, the expected result and the actual result.
    validations: { required: true }
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `sarsen --version`.
    validations: { required: true }
  - type: textarea
    id: deployment
    attributes:
      label: Deployment
      description: The installation method, the file system and the output of `sarsen admin info ALIAS`.
      render: text
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The logs of all nodes around the time of the failure.
      render: text
