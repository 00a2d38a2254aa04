# The ValidatingAdmissionPolicy for CalicoNodeStatus objects, which RBAC cannot restrict to a prefix of their names.
failurePolicy: Fail
matchConstraints:
  resourceRules:
    - apiGroups: [crd.projectcalico.org, projectcalico.org]
      apiVersions: ["*"]
      resources: [caliconodestatuses]
      operations: [CREATE, DELETE]
validations:
  - message: the name must start with meshproof-
    expression: >-
      (request.operation == 'DELETE' ? oldObject : object).metadata.name.startsWith('meshproof-')
  - message: the status may be written only once
    expression: request.operation == 'DELETE' || object.spec.?updatePeriodSeconds.orValue(1) == 0
