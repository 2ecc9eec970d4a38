# The changes, in order. Each maps resources to merge patches of their specs. A missing resource is created, and null deletes one.
# Resources whose names start with "tenant" are in a second namespace. Words with a dollar sign are replaced.
# The test uses the listener "login". Whenever the listener "other" is external, it requires a login.
- KafkaCluster/demo:
    brokers: 3
    nodeTls: false
    metadataVersion: "4.3"
    storage: {size: 1Gi, storageClassName: first, volumes: 1, ephemeral: false}
    console: {enabled: false}
    listeners:
      - &login {name: login, port: 9092, authentication: &scram {type: scram-sha-512}}
      - {name: other, port: 9094}
  KafkaTopic/orders: {clusterRef: {name: demo}, partitions: 1}
  KafkaUser/alice: {clusterRef: {name: demo}, authentication: *scram}
- KafkaTopic/orders: {config: {retention.ms: -1}, replicationFactor: 2}
- KafkaTopic/orders: {config: null, replicationFactor: 3, partitions: 2}
- KafkaUser/alice:
    authorization: &acls
      type: simple
      acls: [{resource: {type: topic, name: "*", patternType: literal}, operations: [All], host: "*", type: allow}]
    quotas: {producerByteRate: 1000000, consumerByteRate: 1000000, requestPercentage: 200, controllerMutationRate: 10}
    template: {secret: {metadata: &metadata {labels: {team: a}, annotations: {team: a}}}}

- KafkaCluster/demo: {allowedNamespaces: ["*"], allowedUserNamespaces: ["*"]}
  KafkaTopic/tenant-kept: &kept {clusterRef: &shared {name: demo, namespace: $NAMESPACE}, partitions: 1, deletionPolicy: Retain}
  KafkaTopic/tenant-deleted: {clusterRef: *shared, partitions: 1, topicName: tenant-deleted, deletionDelaySeconds: 0}
  KafkaUser/tenant: {clusterRef: *shared, authentication: *scram, authorization: *acls}
- KafkaUser/tenant: {authentication: {password: {valueFrom: {secretKeyRef: {name: provided, key: password}}}}}
- {KafkaTopic/tenant-kept: null, KafkaTopic/tenant-deleted: null, KafkaUser/tenant: null}
- KafkaCluster/demo: {allowedAdoptionNamespaces: ["*"]}
  KafkaTopic/tenant-kept: *kept

- KafkaCluster/demo:
    listeners: [*login, {name: other, port: 9094, type: NodePort, authentication: *scram, service: {bootstrap: {}}}]
- KafkaCluster/demo:
    config: {num.partitions: 2}
    image: broker:2
    imagePullSecrets: [{name: provided}]
    resources: {requests: {memory: 1Gi}}
    listeners:
      - *login
      - name: other
        port: 9095
        type: NodePort
        authentication: *scram
        service:
          host: "b{id}.example.org"
          preferredNodePortAddressType: ExternalIP
          bootstrap: {nodePort: $NODE_PORT0, host: example.org}
          brokers: [{broker: 0, nodePort: $NODE_PORT1}]
- KafkaCluster/demo:
    listeners: [*login, {name: other, port: 9095}]
    networkPolicy: {enabled: false}
    podDisruptionBudget: false
    ipFamilyPolicy: PreferDualStack
    restartPauseSeconds: 0
    recovery: {delaySeconds: 3600, replaceVolumes: true}
    storage: {maxSize: 2Gi, expansionPauseSeconds: 60}

- KafkaCluster/demo: {stopped: true, networkPolicy: {create: false}}
- KafkaCluster/demo: {stopped: false, metadataVersion: "4.4", storage: {size: 2Gi, annotations: {backup: daily}}}
- KafkaCluster/demo: {brokers: 4, rebalance: true, moveRate: 10Mi, deleteClaims: true}
- KafkaCluster/demo: {brokers: 3}
- KafkaCluster/demo: {storage: {storageClassName: second}}
- KafkaCluster/demo:
    auditLog: {excludedUsers: [alice]}
    controllers:
      replicas: 1
      resources: {requests: {memory: 1Gi}}
      storage: {size: 1Gi, storageClassName: first, annotations: {backup: daily}, volumes: 1, ephemeral: false}
- KafkaCluster/demo: {controllers: null, podTemplate: *metadata, topicNames: {pattern: "[a-z-]+", description: lower case}}

- KafkaCluster/demo:
    nodeTls: true
    bootstrapAliases: [earlier]
    authorization: {type: simple, superUsers: [root]}
    listeners: [*login, {name: other, port: 9095, tls: true, alternativeNames: [kafka.example.org]}]
  KafkaUser/carol: {clusterRef: {name: demo}, secretName: carol, authentication: {type: tls, validityDays: 100, renewalDays: 10}}
- KafkaCluster/demo:
    approval: Manual
    maintenanceTimeWindows: ["* * 0-1 ? * SUN 2020"]
    podDisruptionBudget: true
    networkPolicy: {create: true, enabled: true, ports: [9404], metricsPeers: &peers [{podSelector: {}}]}
    listeners:
      - *login
      - name: other
        port: 9095
        type: LoadBalancer
        networkPolicyPeers: *peers
        advertised: {host: "b{id}.example.org", port: 443, brokers: [{broker: 0, host: example.org, port: 8443}]}
        tls: true
        certificate: {secretName: provided}
        authentication:
          type: oauth
          validIssuerUri: https://identity.example
          jwksEndpointUri: $KEYS_URL
          validAudiences: [kafka]
          userNameClaim: sub
          tlsTrustedCertificates: [{secretName: provided, certificate: ca.crt}]
        service:
          annotations: {team: a}
          bootstrap: {annotations: {team: b}, loadBalancerIP: 192.0.2.1}
          brokers: [{broker: 0, annotations: {team: c}, loadBalancerIP: 192.0.2.2}]
          externalTrafficPolicy: Local
          loadBalancerClass: example.com/none
          sourceRanges: [192.0.2.0/24]
- KafkaCluster/demo:
    listeners:
      - *login
      - name: other
        port: 9095
        type: TLSRoute
        tls: true
        authentication: {type: tls}
        gateway: {name: edge, namespace: edge, sectionName: kafka, port: 443}
        service: {host: "b{id}.example.org"}
        certificate:
          issuerRef: {name: company, kind: ClusterIssuer, group: cert-manager.io}
          commonName: kafka
          privateKey: {algorithm: ECDSA, size: 256}
          subject: {countries: [DE], localities: [a], organizationalUnits: [a], organizations: [a], provinces: [a]}
    console:
      enabled: true
      listener: login
      networkPolicyPeers: *peers
      anonymousWrites: false
      hosts: [console.example.org]
      schemaRegistry: http://localhost:1
      route: {host: console.example.org, gateway: {name: edge, namespace: edge, sectionName: https}}
- KafkaCluster/demo:
    approval: Automatic
    bootstrapAliases: null
    listeners: [*login]
    console: {route: null, schemaRegistry: null, schemaRegistryFrom: {name: provided, key: url}}

- KafkaCluster/demo:
    deleteClaims: false
    clusterCa: {generation: 1, validityDays: 1000, renewalDays: 20, secretTemplate: *metadata, caCertTemplate: *metadata}
- KafkaCluster/demo: {clusterCa: {secretName: company, overlapDays: 0, trustStoreSecretName: trusted}}
- {KafkaUser/alice: {quotas: null}, KafkaUser/carol: null}

# This bucket never responds.
- KafkaCluster/demo:
    objectStorage:
      url: s3://backups/demo
      endpoint: $BUCKET_URL
      region: local
      copiedFrom: s3://backups/earlier
      credentials: environment
      credentialsSecret: bucket
      serviceAccountAnnotations: {role: a}
      backup: {enabled: true, interval: 1s, retention: 48h}
      restore:
        enabled: true
        from: s3://backups/other
        timeline: 1700000000000-00000000000000aa
        time: "2026-01-01T00:00:00Z"
        partial: false
        requireAllVoters: false
      abandonTimeline: 1700000000000-00000000000000bb
