# Format: see defaults.yaml.
scenarios:
  - name: custom-resources
    controllers: [custom-resources]
    steps:
      - create: customresourcedefinitions/widgets.example.com
        with: &widgets
          spec:
            group: example.com
            scope: Namespaced
            names: {plural: widgets, kind: Widget}
            versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
      - {create: widgets/a, with: &widget {apiVersion: example.com/v1, kind: Widget}}
      - {create: widgets/b, with: *widget, wait: 1}
      - {delete: customresourcedefinitions/widgets.example.com}
      - {create: customresourcedefinitions/widgets.example.com, with: *widgets}
      - {expect: widgets, count: 0}
      - {create: widgets/new, with: *widget}

  - name: dependents-of-custom-resources
    controllers: [custom-resources, garbage-collector]
    steps:
      - {create: customresourcedefinitions/widgets.example.com, with: *widgets}
      - {create: widgets/a, with: *widget}
      - create: secrets/of-a
        with: {metadata: {ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: a, uid: $uid widgets/a}]}}
        wait: 30
      - {delete: customresourcedefinitions/widgets.example.com}
      - {expect: customresourcedefinitions, count: 0}
      - {expect: secrets, count: 0}

  - name: storage-version-migrator
    controllers: [storage-version-migrator]
    ignore: ["storageversionmigrations:status.resourceVersion"]
    steps:
      - {create: customresourcedefinitions/widgets.example.com, with: *widgets}
      - {create: widgets/a, with: *widget}
      - {create: storageversionmigrations/widgets, with: {spec: {resource: {group: example.com, resource: widgets}}}}
      - {expect: storageversionmigrations/widgets, with: {status: {conditions: [{type: Running, status: "False"}, {type: Succeeded}]}}}

  - name: admission-policies
    controllers: [admission-policies]
    steps:
      - create: validatingadmissionpolicies/names
        with:
          spec:
            matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]}
            validations: [{expression: object.unknown == 1}]
      - {expect: validatingadmissionpolicies/names, with: {status: {typeChecking: {expressionWarnings: [{warning: ~unknown}]}}}}
      - {patch: validatingadmissionpolicies/names, with: {spec: {validations: [{expression: "true"}]}}}
      - {expect: validatingadmissionpolicies/names, with: {status: {observedGeneration: 2}}}

  - name: flow-control
    controllers: [flow-control]
    steps:
      - {create: flowschemas/mine, with: {spec: {priorityLevelConfiguration: {name: missing}}}}
      - {expect: flowschemas/mine, with: {status: {conditions: [{type: Dangling, status: "True"}]}}}
      - {delete: prioritylevelconfigurations/workload-low}
      - {expect: prioritylevelconfigurations/workload-low}
