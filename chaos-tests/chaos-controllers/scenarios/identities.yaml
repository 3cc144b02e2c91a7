# Format: see defaults.yaml.
scenarios:
  - name: cluster-role
    controllers: [cluster-role]
    steps:
      - {create: clusterroles/all, with: {aggregationRule: {clusterRoleSelectors: [{matchLabels: {part: "true"}}]}}}
      - create: clusterroles/part
        with: {metadata: {labels: {part: "true"}}, rules: [{apiGroups: [""], resources: [secrets], verbs: [get]}]}
      - {expect: clusterroles/all, with: {rules: [{resources: [secrets]}]}}
      - {delete: clusterroles/part, wait: 1}
      - create: clusterroles/part
        with: {metadata: {labels: {part: "true"}}, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
      - {expect: clusterroles/all, with: {rules: [{resources: [pods]}]}}

  - name: certificates
    controllers: [certificates]
    # Serial numbers and signatures are random.
    ignore: ["certificatesigningrequests:status.certificate"]
    steps:
      - create: certificatesigningrequests/n1
        with:
          spec:
            signerName: kubernetes.io/kube-apiserver-client-kubelet
            usages: [digital signature, client auth]
            # For the subject O=system:nodes, CN=system:node:n1.
            request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVFYWForek10MjVWeXo5CkNUVStmN3hsdmlQNkwwc1VEVGtQeVc2MjdnVldvTnFILzlRNmRjUVpwT2FqODBxR3Q0em9mdkxkOFpQMDl1T2wKMVZWbGFHNGVvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnTjNNSGc3WmYvcHlzd0dIa0hCczZtNnZUQVh3cgpJUEhkdFZGNDRSb25UMUVDSUJMdzdlTk5tK3Bmak1lQkVQYVhUN0F6cnBoVkphOTd4WFpkd21qdzRObFMKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
      - {expect: certificatesigningrequests/n1, with: {status: {certificate: ~LS0t, conditions: [{type: Approved}]}}}

  - name: pod-certificate-cleaner
    controllers: [pod-certificate-cleaner]
    steps:
      - create: podcertificaterequests/old
        with:
          metadata: {creationTimestamp: "2020-01-01T00:00:00Z"}
          spec: &request
            {signerName: example.com/a, podName: a, podUID: a, serviceAccountName: a, serviceAccountUID: a, nodeName: a, nodeUID: a,
             stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAyFidMVKey9xvckDukQPoKxCIG+7sui73NE0UuQC3jGegADAFBgMrZXADQQCs6BjprGMzKMtSJgMvmMcf4acZJImYtIwimWG3pVpQgp7YosrVBStJ++Gw7lDrxzwz2lde0R03h6xd/Qph20AE}
      - {create: podcertificaterequests/new, with: {spec: *request}}
      - {expect: podcertificaterequests/old, count: 0}
      - {expect: podcertificaterequests/new}

  - name: trust-bundle
    controllers: [trust-bundle]
    steps:
      - {expect: clustertrustbundles, with: {spec: {signerName: kubernetes.io/kube-apiserver-serving, trustBundle: ~BEGIN CERTIFICATE}}}

  - name: certificate-authorities
    controllers: [certificate-authorities]
    # The state has the fingerprints of new keys, and `written` is a time.
    ignore: ["configmaps:data.state", "configmaps:data.written"]
    steps:
      - {create: configmaps/kube-system/trireme-certificate-authorities, with: {data: {order: '{"kinds": ["ca"]}'}}}
      - {expect: configmaps/kube-system/trireme-certificate-authorities, with: {data: {order: null, state: '~"phase":"Distributing"'}}, wait: 15}
      - {expect: configmaps/kube-system/trireme-certificate-authorities, with: {data: {state: '~"number":1,'}}}

  - name: service-account-tokens
    controllers: [service-account-tokens]
    # Signatures are random.
    ignore: ["secrets:data.token"]
    steps:
      - {create: serviceaccounts/robot}
      - create: secrets/old
        with: &token
          type: kubernetes.io/service-account-token
          metadata: {annotations: {kubernetes.io/service-account.name: robot}}
      - {expect: secrets/old, with: &filled {data: {token: ~ZXlK}}, wait: 1}
      - {delete: serviceaccounts/robot, wait: 1}
      - {create: serviceaccounts/robot}
      - {expect: secrets/old, count: 0}
      - {create: secrets/new, with: *token}
      - {expect: secrets/new, with: *filled}

  - name: bootstrap-tokens
    controllers: [bootstrap-signer, token-cleaner]
    steps:
      - create: secrets/kube-system/bootstrap-token-aaaaaa
        with:
          type: bootstrap.kubernetes.io/token
          stringData: {token-id: aaaaaa, token-secret: aaaaaaaaaaaaaaaa, usage-bootstrap-signing: "true", expiration: $in 8}
      - create: secrets/kube-system/bootstrap-token-bbbbbb
        with:
          type: bootstrap.kubernetes.io/token
          stringData: {token-id: bbbbbb, token-secret: bbbbbbbbbbbbbbbb, usage-bootstrap-signing: "true", expiration: $in 8}
        wait: 6
      - {patch: secrets/kube-system/bootstrap-token-bbbbbb, with: {data: {expiration: null}}}
      - {expect: secrets/kube-system/bootstrap-token-aaaaaa, count: 0}
      - {expect: configmaps/kube-public/cluster-info, with: {data: {jws-kubeconfig-aaaaaa: null, jws-kubeconfig-bbbbbb: ~..}}}

  - name: legacy-token-cleaner
    controllers: [legacy-token-cleaner]
    steps:
      - {create: serviceaccounts/robot, with: {secrets: [{name: unused}, {name: invalid}]}}
      - create: secrets/unused
        with:
          type: kubernetes.io/service-account-token
          metadata: {creationTimestamp: "2020-01-01T00:00:00Z", annotations: &robot {kubernetes.io/service-account.name: robot}}
      - create: secrets/invalid
        with:
          type: kubernetes.io/service-account-token
          metadata:
            creationTimestamp: "2020-01-01T00:00:00Z"
            annotations: *robot
            labels: {kubernetes.io/legacy-token-invalid-since: "2025-01-01"}
        # The controller reads these only once a day, or when the following ConfigMap changes.
        wait: 15
      - {patch: configmaps/kube-system/kube-apiserver-legacy-service-account-token-tracking, with: {data: {since: "2020-01-01"}}}
      - {expect: secrets/invalid, count: 0}
      - {expect: secrets/unused, with: {metadata: {labels: {kubernetes.io/legacy-token-invalid-since: "2030-01-01"}}}}
