name: Feature request
description: Sarsen lacks something that you need.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: What do you need to do, and how do you work around it today?
    validations: { required: true }
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: >
        If S3 or MinIO has this feature, link to its documentation. Do not paste MinIO's source
        code, which has an incompatible licence.
