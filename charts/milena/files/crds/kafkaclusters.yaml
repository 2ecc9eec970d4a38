---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kafkaclusters.kafka.milena.dev
spec:
  group: kafka.milena.dev
  names:
    categories:
    - milena
    kind: KafkaCluster
    plural: kafkaclusters
    shortNames:
    - kc
    - kafka
    singular: kafkacluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Desired number of brokers
      jsonPath: .spec.brokers
      name: Brokers
      type: integer
    - description: Brokers that are ready
      jsonPath: .status.readyBrokers
      name: Ready Brokers
      type: integer
    - description: Bootstrap servers of the first listener
      jsonPath: .status.listeners[0].bootstrapServers
      name: Bootstrap
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A Kafka cluster of Milena brokers.
        properties:
          spec:
            description: A Kafka cluster of Milena brokers.
            properties:
              allowedAdoptionNamespaces:
                description: Other namespaces whose KafkaTopics may adopt a topic that already exists in Kafka. "*" means all. Such a KafkaTopic can change and delete any topic that no other KafkaTopic manages.
                items:
                  type: string
                maxItems: 1000
                type: array
              allowedNamespaces:
                description: Other namespaces whose KafkaTopics may refer to this cluster. "*" means all.
                items:
                  type: string
                maxItems: 1000
                type: array
              allowedUserNamespaces:
                description: Other namespaces whose KafkaUsers may refer to this cluster. "*" means all. Such a KafkaUser can grant itself any permission.
                items:
                  type: string
                maxItems: 1000
                type: array
              approval:
                default: Automatic
                description: With Manual, the operator waits for approval before it changes pods or listeners, or moves replicas. To approve status.plan, set the annotation kafka.milena.dev/approved-plan to its id.
                enum:
                - Automatic
                - Manual
                type: string
              auditLog:
                description: Enables the audit log, which each node writes to its standard output.
                properties:
                  excludedUsers:
                    description: Users whose requests are not logged. Write CN=alice for a certificate user, or alice for other users.
                    items:
                      maxLength: 500
                      minLength: 1
                      pattern: ^[^;]+$
                      type: string
                    maxItems: 100
                    type: array
                type: object
              authorization:
                description: Enables ACLs. If unset, all operations are allowed. Requires TLS between the nodes.
                properties:
                  superUsers:
                    description: Users with all permissions. Write CN=alice for a certificate user, or alice for a password user.
                    items:
                      maxLength: 500
                      minLength: 1
                      type: string
                    maxItems: 100
                    type: array
                  type:
                    enum:
                    - simple
                    type: string
                required:
                - type
                type: object
              bootstrapAliases:
                description: Names of additional bootstrap Services, such as the one of a previous cluster. The brokers' certificate includes them.
                items:
                  maxLength: 63
                  pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 8
                type: array
              brokers:
                description: Number of brokers. It can be raised or lowered. Replicas are moved off a broker before it is removed. If unset, as for an autoscaler, the operator fills in the current number, or 3 for a new cluster.
                format: int32
                maximum: 1000.0
                minimum: 1.0
                type: integer
              clusterCa:
                description: The CA that signs the certificates of nodes and users.
                properties:
                  caCertTemplate:
                    description: Metadata only for the Secret NAME-ca-cert and the trust store, which have no private key.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Additional annotations.
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Additional labels.
                        type: object
                    type: object
                  generation:
                    default: 0
                    description: Increase this number to replace the CA now.
                    format: uint32
                    maximum: 4294967295.0
                    minimum: 0.0
                    type: integer
                  overlapDays:
                    description: Number of days for which brokers still trust a replaced CA. Defaults to renewalDays.
                    format: uint32
                    maximum: 3650.0
                    minimum: 0.0
                    type: integer
                  renewalDays:
                    default: 30
                    description: Number of days before its expiry at which the CA is replaced.
                    format: uint32
                    maximum: 3650.0
                    minimum: 1.0
                    type: integer
                  secretName:
                    description: "Secret with your own CA: tls.crt and tls.key, or ca.crt and ca.key. By default, the operator generates a CA."
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  secretTemplate:
                    description: Metadata for the Secrets of the CA and the nodes, including those with private keys.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Additional annotations.
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Additional labels.
                        type: object
                    type: object
                  trustStoreSecretName:
                    description: A further Secret for clients, which the operator writes with ca.crt, ca.p12 and ca.password.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  validityDays:
                    default: 3650
                    description: Validity of a new CA, in days.
                    format: uint32
                    maximum: 36500.0
                    minimum: 1.0
                    type: integer
                type: object
              config:
                additionalProperties:
                  x-kubernetes-preserve-unknown-fields: true
                description: Kafka broker configuration. Keys such as node.id, listeners and log.dirs are reserved for the operator.
                maxProperties: 256
                type: object
              console:
                description: The web console, at the Service NAME-console. Enabled by default, unless version 0.1.0 created the cluster or every listener requires client certificates or OAuth.
                properties:
                  anonymousWrites:
                    default: false
                    description: Whether users may write records and change the cluster when authentication is off.
                    type: boolean
                  enabled:
                    description: Whether the brokers serve the console. Defaults to true.
                    type: boolean
                  hosts:
                    description: Additional host names, such as an Ingress host, that are accepted when authentication is off.
                    items:
                      maxLength: 253
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 20
                    type: array
                  listener:
                    description: The listener that authenticates console users. Defaults to the first with scram-sha-512, else the first without authentication.
                    type: string
                  networkPolicyPeers:
                    description: The sources that may connect, in the format of a NetworkPolicy. Defaults to those that the console's listener names. Without any, only port forwarding works, unless there is a route.
                    items:
                      properties:
                        ipBlock:
                          properties:
                            cidr:
                              type: string
                            except:
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                        podSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                      type: object
                    type: array
                  route:
                    description: An HTTPRoute from a Gateway to the console.
                    properties:
                      gateway:
                        description: A Gateway with an HTTPS listener.
                        properties:
                          name:
                            maxLength: 253
                            minLength: 1
                            type: string
                          namespace:
                            description: Defaults to the cluster's namespace.
                            type: string
                          sectionName:
                            description: Name of the Gateway's listener. Defaults to all matching listeners.
                            type: string
                        required:
                        - name
                        type: object
                      host:
                        description: The host name that browsers use.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                        type: string
                    required:
                    - gateway
                    - host
                    type: object
                  schemaRegistry:
                    description: URL of a schema registry, for records in Avro and Protobuf.
                    maxLength: 2000
                    pattern: ^https?://[^\s$]+$
                    type: string
                  schemaRegistryFrom:
                    description: A Secret key that holds the registry URL, for URLs with a password. Overrides schemaRegistry.
                    properties:
                      key:
                        description: The key within the Secret.
                        maxLength: 253
                        minLength: 1
                        type: string
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - key
                    - name
                    type: object
                type: object
              controllers:
                description: Dedicated controller pods. If unset, the first broker forms the metadata quorum, or the first three if there are at least three. Can be changed while the cluster runs.
                properties:
                  replicas:
                    default: 3
                    description: Number of controllers. Must be odd. The quorum survives the failure of a minority.
                    format: int32
                    maximum: 9.0
                    minimum: 1.0
                    type: integer
                    x-kubernetes-validations:
                    - message: "controllers.replicas must be odd: an even number survives no more failures"
                      rule: self % 2 == 1
                  resources:
                    description: CPU and memory of each controller. The default requests are 50m and 128Mi.
                    properties:
                      claims:
                        items:
                          properties:
                            name:
                              type: string
                            request:
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          x-kubernetes-int-or-string: true
                        type: object
                      requests:
                        additionalProperties:
                          x-kubernetes-int-or-string: true
                        type: object
                    type: object
                  storage:
                    description: Storage of each controller.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the PVCs, such as for backup tools. Removing one here does not remove it from the PVCs.
                        type: object
                      ephemeral:
                        default: false
                        description: Whether the volumes and their records are deleted with the pod. Meant for tests. Immutable.
                        type: boolean
                      size:
                        description: Size of each volume, such as 100Gi. It can be raised while the brokers run if the storage class allows expansion. It can be lowered only while status.undersizedVolumes is set.
                        maxLength: 32
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: storage.size must be a positive quantity such as 100Gi
                          rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                      storageClassName:
                        description: Storage class. Defaults to the Kubernetes default. After a change, the nodes get new volumes one at a time and replicate their data from each other.
                        maxLength: 253
                        minLength: 1
                        type: string
                      volumes:
                        default: 1
                        description: Number of volumes per node. Partitions are spread across them. Immutable.
                        format: int32
                        maximum: 16.0
                        minimum: 1.0
                        type: integer
                    required:
                    - size
                    type: object
                    x-kubernetes-validations:
                    - message: volumes is immutable
                      rule: self.volumes == oldSelf.volumes
                    - message: ephemeral is immutable
                      rule: self.ephemeral == oldSelf.ephemeral
                required:
                - storage
                type: object
              deleteClaims:
                default: false
                description: Whether the PVCs, and the records on them, are deleted with this resource.
                type: boolean
              image:
                description: Broker image. Defaults to the operator's broker image.
                minLength: 1
                type: string
              imagePullSecrets:
                description: Secrets for pulling the image.
                items:
                  properties:
                    name:
                      type: string
                  required:
                  - name
                  type: object
                type: array
              ipFamilyPolicy:
                description: The ipFamilyPolicy of all Services. If unset, Kubernetes chooses.
                enum:
                - SingleStack
                - PreferDualStack
                - RequireDualStack
                - null
                type: string
              listeners:
                description: Client listeners. The default is one listener named `plain` on port 9092.
                items:
                  description: An address that clients connect to.
                  properties:
                    advertised:
                      description: Replaces the addresses that the brokers advertise, for clients that connect through your own proxy.
                      properties:
                        brokers:
                          description: Addresses of single brokers. They take precedence.
                          items:
                            description: The advertised address of one broker.
                            properties:
                              broker:
                                description: The broker id.
                                format: int32
                                maximum: 999.0
                                minimum: 0.0
                                type: integer
                              host:
                                description: A host name or an IP address.
                                maxLength: 253
                                minLength: 1
                                type: string
                              port:
                                description: The port.
                                format: int32
                                maximum: 65535.0
                                minimum: 1.0
                                type: integer
                            required:
                            - broker
                            type: object
                          maxItems: 1000
                          type: array
                          x-kubernetes-list-map-keys:
                          - broker
                          x-kubernetes-list-type: map
                        host:
                          description: The host of each broker. {id} is replaced by the broker id.
                          maxLength: 253
                          minLength: 1
                          type: string
                        port:
                          description: The port of each broker.
                          format: int32
                          maximum: 65535.0
                          minimum: 1.0
                          type: integer
                      type: object
                    alternativeNames:
                      description: Additional subject alternative names for the certificate.
                      items:
                        maxLength: 253
                        minLength: 1
                        type: string
                      maxItems: 50
                      type: array
                    authentication:
                      description: How clients authenticate. No authentication if unset.
                      properties:
                        jwksEndpointUri:
                          description: URL of the identity provider's signing keys.
                          maxLength: 2000
                          pattern: ^https?://[!-#%-~]+$
                          type: string
                        tlsTrustedCertificates:
                          description: The CA certificates that verify jwksEndpointUri, in one PEM file. Defaults to the public CAs.
                          items:
                            description: A PEM file in a Secret.
                            properties:
                              certificate:
                                description: The key within the Secret.
                                maxLength: 253
                                pattern: ^[-._a-zA-Z0-9]+$
                                type: string
                              secretName:
                                description: Name of the Secret.
                                maxLength: 253
                                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                                type: string
                            required:
                            - certificate
                            - secretName
                            type: object
                          maxItems: 1
                          type: array
                        type:
                          description: "tls: a certificate signed by the cluster CA. scram-sha-512: a password. oauth: a signed access token (JWT)."
                          enum:
                          - tls
                          - scram-sha-512
                          - oauth
                          type: string
                        userNameClaim:
                          description: The claim that holds the user name. Defaults to sub.
                          maxLength: 500
                          pattern: ^[!-#%-~]+$
                          type: string
                        validAudiences:
                          description: Access tokens must name one of these audiences. If the list is empty, they must name no audience.
                          items:
                            maxLength: 500
                            pattern: ^[^\s,$]+$
                            type: string
                          maxItems: 20
                          type: array
                        validIssuerUri:
                          description: The issuer that access tokens must name.
                          maxLength: 2000
                          pattern: ^[!-#%-~]+$
                          type: string
                      required:
                      - type
                      type: object
                      x-kubernetes-validations:
                      - message: oauth needs validIssuerUri and jwksEndpointUri
                        rule: self.type != 'oauth' || has(self.validIssuerUri) && has(self.jwksEndpointUri)
                      - message: only the type oauth has further fields
                        rule: self.type == 'oauth' || !(has(self.validIssuerUri) || has(self.jwksEndpointUri) || has(self.validAudiences) || has(self.userNameClaim) || has(self.tlsTrustedCertificates))
                    certificate:
                      description: "An externally provided certificate: a cert-manager issuerRef, or a secretName with tls.crt, tls.key and ca.crt. If unset, the cluster CA signs one."
                      properties:
                        commonName:
                          maxLength: 64
                          minLength: 1
                          type: string
                        issuerRef:
                          properties:
                            group:
                              default: cert-manager.io
                              type: string
                            kind:
                              default: Issuer
                              type: string
                            name:
                              maxLength: 253
                              minLength: 1
                              type: string
                          required:
                          - name
                          type: object
                        privateKey:
                          properties:
                            algorithm:
                              enum:
                              - ECDSA
                              - RSA
                              type: string
                            size:
                              format: uint32
                              maximum: 8192.0
                              minimum: 256.0
                              type: integer
                          required:
                          - algorithm
                          type: object
                        secretName:
                          maxLength: 253
                          minLength: 1
                          type: string
                        subject:
                          properties:
                            countries:
                              items:
                                type: string
                              type: array
                            localities:
                              items:
                                type: string
                              type: array
                            organizationalUnits:
                              items:
                                type: string
                              type: array
                            organizations:
                              items:
                                type: string
                              type: array
                            provinces:
                              items:
                                type: string
                              type: array
                          type: object
                      type: object
                      x-kubernetes-validations:
                      - message: set either secretName or issuerRef
                        rule: has(self.secretName) != has(self.issuerRef)
                      - message: commonName, subject and privateKey need an issuerRef
                        rule: has(self.issuerRef) || !(has(self.commonName) || has(self.subject) || has(self.privateKey))
                    gateway:
                      description: The Gateway of a TLSRoute.
                      properties:
                        name:
                          maxLength: 253
                          minLength: 1
                          type: string
                        namespace:
                          description: Defaults to the cluster's namespace.
                          type: string
                        port:
                          default: 443
                          description: Port at which clients reach the Gateway.
                          format: int32
                          maximum: 65535.0
                          minimum: 1.0
                          type: integer
                        sectionName:
                          description: Name of the Gateway's listener. Defaults to all matching listeners.
                          type: string
                      required:
                      - name
                      type: object
                    name:
                      description: "Name of the listener: lower-case letters and digits."
                      maxLength: 15
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: a listener name must be lower-case letters and digits, starting with a letter
                        rule: self.matches('^[a-z][a-z0-9]*$')
                      - message: controller, replication and http are reserved names
                        rule: "!(self in ['controller', 'replication', 'http'])"
                    networkPolicyPeers:
                      description: The sources that may connect, in the format of a NetworkPolicy. Defaults to all, but for a ClusterIP listener without authentication to the cluster's namespace, allowedNamespaces and allowedUserNamespaces.
                      items:
                        properties:
                          ipBlock:
                            properties:
                              cidr:
                                type: string
                              except:
                                items:
                                  type: string
                                type: array
                            required:
                            - cidr
                            type: object
                          namespaceSelector:
                            properties:
                              matchExpressions:
                                items:
                                  properties:
                                    key:
                                      type: string
                                    operator:
                                      type: string
                                    values:
                                      items:
                                        type: string
                                      type: array
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                              matchLabels:
                                additionalProperties:
                                  type: string
                                type: object
                            type: object
                          podSelector:
                            properties:
                              matchExpressions:
                                items:
                                  properties:
                                    key:
                                      type: string
                                    operator:
                                      type: string
                                    values:
                                      items:
                                        type: string
                                      type: array
                                  required:
                                  - key
                                  - operator
                                  type: object
                                type: array
                              matchLabels:
                                additionalProperties:
                                  type: string
                                type: object
                            type: object
                        type: object
                      type: array
                    port:
                      description: Port of the listener.
                      format: int32
                      maximum: 65535.0
                      minimum: 1024.0
                      type: integer
                      x-kubernetes-validations:
                      - message: ports 9091 (replication) and 9644 (metrics) are reserved
                        rule: "!(self in [9091, 9644])"
                    service:
                      description: Settings of the brokers' external Services.
                      properties:
                        annotations:
                          additionalProperties:
                            type: string
                          description: Annotations of the Services. In their values, {host} is replaced by the broker's host.
                          type: object
                        bootstrap:
                          description: Adds one Service for all brokers, which clients use as their bootstrap server.
                          properties:
                            annotations:
                              additionalProperties:
                                type: string
                              description: Annotations in addition to those of the brokers' Services.
                              type: object
                            host:
                              description: The host name that clients use. Required for a TLSRoute. Defaults to the address of the load balancer or nodes.
                              maxLength: 253
                              pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                              type: string
                            loadBalancerIP:
                              description: The IP address to request from the load balancer.
                              type: string
                            nodePort:
                              description: A fixed node port. Kubernetes chooses one if unset.
                              format: int32
                              maximum: 65535.0
                              minimum: 1.0
                              type: integer
                          type: object
                        brokers:
                          description: Settings for the Services of single brokers.
                          items:
                            description: The external Service of one broker.
                            properties:
                              annotations:
                                additionalProperties:
                                  type: string
                                description: Annotations in addition to those of all Services.
                                type: object
                              broker:
                                description: The broker id.
                                format: int32
                                maximum: 999.0
                                minimum: 0.0
                                type: integer
                              loadBalancerIP:
                                description: The IP address to request from the load balancer.
                                type: string
                              nodePort:
                                description: A fixed node port. Kubernetes chooses one if unset.
                                format: int32
                                maximum: 65535.0
                                minimum: 1.0
                                type: integer
                            required:
                            - broker
                            type: object
                          maxItems: 1000
                          type: array
                          x-kubernetes-list-map-keys:
                          - broker
                          x-kubernetes-list-type: map
                        externalTrafficPolicy:
                          description: Whether connections may pass through other nodes (Cluster), or keep the client's address (Local).
                          enum:
                          - Cluster
                          - Local
                          - null
                          type: string
                        host:
                          description: Advertised host of each broker. {id} is replaced by the broker id, as in broker-{id}.kafka.example.org. Defaults to the address of the load balancer or node.
                          maxLength: 200
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: service.host is a host name of lower-case letters, digits, '-' and '.', which may contain {id} once
                            rule: self.matches('^[-.a-z0-9]*([{]id[}][-.a-z0-9]*)?$')
                        loadBalancerClass:
                          description: The load balancer implementation. Defaults to the Kubernetes default.
                          type: string
                        preferredNodePortAddressType:
                          description: The address of its Kubernetes node that a broker advertises on a NodePort listener. Defaults to the node's primary IP address, which is private in most clouds.
                          enum:
                          - ExternalDNS
                          - ExternalIP
                          - InternalDNS
                          - InternalIP
                          - Hostname
                          - null
                          type: string
                        sourceRanges:
                          description: Networks that may connect to the load balancers, such as 203.0.113.0/24. Empty means all.
                          items:
                            type: string
                          maxItems: 100
                          type: array
                      type: object
                    tls:
                      default: false
                      description: Whether clients connect with TLS.
                      type: boolean
                    type:
                      default: ClusterIP
                      description: "How clients reach the listener. ClusterIP: from inside Kubernetes. NodePort: at a port on every node. LoadBalancer: at one load balancer per broker. TLSRoute: through a Gateway that routes by host name."
                      enum:
                      - ClusterIP
                      - NodePort
                      - LoadBalancer
                      - TLSRoute
                      type: string
                  required:
                  - name
                  - port
                  type: object
                  x-kubernetes-validations:
                  - message: "service is only for external listeners: NodePort, LoadBalancer and TLSRoute"
                    rule: "!has(self.service) || self.type != 'ClusterIP'"
                  - message: "service.host must contain {id}, the broker id: each broker has a separate load balancer"
                    rule: self.type != 'LoadBalancer' || !has(self.service) || !has(self.service.host) || self.service.host.contains('{id}')
                  - message: gateway must be set if and only if type is TLSRoute
                    rule: (self.type == 'TLSRoute') == has(self.gateway)
                  - message: "a TLSRoute needs tls: true, and a service.host that contains {id}, the broker id"
                    rule: self.type != 'TLSRoute' || self.tls && has(self.service) && has(self.service.host) && self.service.host.contains('{id}')
                  - message: "a certificate needs tls: true"
                    rule: self.tls || !has(self.certificate) && (!has(self.authentication) || self.authentication.type != 'tls')
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: two listeners cannot share a port
                  rule: self.all(a, self.exists_one(b, a.port == b.port))
              maintenanceTimeWindows:
                description: Times at which the operator may restart brokers although the spec has not changed, such as after its own upgrade. Each is a cron expression with seconds, in UTC, such as "* * 0-1 ? * SUN". Empty means any time.
                items:
                  maxLength: 200
                  type: string
                maxItems: 20
                type: array
              metadataVersion:
                description: The Kafka release whose feature levels the cluster has, such as "4.3" or "4.4-IV2". Levels can be raised, but not lowered. If unset, a new cluster gets the newest levels, and an existing one keeps its own.
                maxLength: 16
                minLength: 1
                type: string
              moveRate:
                description: Bytes per second that each broker copies for moves, in addition to new records. Defaults to 50Mi.
                maxLength: 32
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: moveRate must be a positive quantity such as 50Mi
                  rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
              networkPolicy:
                description: Settings of the pods' NetworkPolicy.
                properties:
                  create:
                    description: Defaults to true. If false, the operator writes no NetworkPolicy, so that only your own policies apply.
                    type: boolean
                  enabled:
                    default: true
                    description: Whether only the cluster's pods and the operator may reach the internal listeners. If false, all traffic is allowed.
                    type: boolean
                  metricsPeers:
                    description: The sources that may read the metrics, in the format of a NetworkPolicy. Empty means all.
                    items:
                      properties:
                        ipBlock:
                          properties:
                            cidr:
                              type: string
                            except:
                              items:
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                        podSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                      type: object
                    type: array
                  ports:
                    description: "Ports to open in addition to the listeners. A service mesh needs its port: 15008 for Istio's ambient mode, 4143 for Linkerd."
                    items:
                      format: int32
                      maximum: 65535.0
                      minimum: 1.0
                      type: integer
                    maxItems: 8
                    type: array
                type: object
              nodeTls:
                description: Whether the nodes use TLS with each other. Defaults to true, except in clusters created by version 0.1.0 that have no authorization. Changing it restarts the brokers three times.
                type: boolean
              objectStorage:
                description: A bucket for tiered storage and a continuous backup. A cluster whose volumes are all empty restores that backup.
                properties:
                  abandonTimeline:
                    description: A timeline that the cluster must not continue, for example because its bucket is lost. The cluster begins a new one.
                    pattern: ^[0-9]{13}-[0-9a-f]{16}$
                    type: string
                  backup:
                    description: Settings of the continuous backup.
                    properties:
                      enabled:
                        description: Defaults to true. If false, the bucket serves only tiered storage, and the cluster deletes its existing backup.
                        type: boolean
                      interval:
                        description: Time between two uploads of a broker. Defaults to 500ms. The units are ms, s, m and h.
                        maxLength: 32
                        minLength: 1
                        type: string
                      retention:
                        description: Age of the oldest state that can be restored. Defaults to 24h. The units are ms, s, m and h.
                        maxLength: 32
                        minLength: 1
                        type: string
                    type: object
                  copiedFrom:
                    description: The previous url. It confirms that all objects have been copied from there, which allows a stopped cluster a new url.
                    maxLength: 1000
                    minLength: 1
                    type: string
                  credentials:
                    description: "Source of the credentials: environment (the default) for variables, or instance for the provider's metadata server."
                    pattern: ^(environment|instance)$
                    type: string
                  credentialsSecret:
                    description: Name of a Secret with environment variables for all nodes, such as AWS_ACCESS_KEY_ID. New data restarts the nodes.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9][-.a-z0-9]*$
                    type: string
                  endpoint:
                    description: HTTP or HTTPS address of the storage server. Defaults to the cloud provider's.
                    maxLength: 1000
                    minLength: 1
                    type: string
                  region:
                    description: Region of the bucket.
                    maxLength: 100
                    minLength: 1
                    type: string
                  restore:
                    description: The backup that a cluster with empty volumes starts from. Defaults to the newest one at url, if there is one.
                    properties:
                      enabled:
                        description: Defaults to true. If false, a new cluster starts empty even if there is a backup.
                        type: boolean
                      from:
                        description: The url of a cluster to clone. It is read with the same endpoint and credentials. Remove it after the restore.
                        maxLength: 1000
                        minLength: 1
                        type: string
                      partial:
                        description: Whether to restore all records of an incomplete backup. Transactions may then be incomplete.
                        type: boolean
                      requireAllVoters:
                        description: Defaults to true. If false, an automatic restore begins without the stopped voters, and their data cannot join it later.
                        type: boolean
                      time:
                        description: The point in time in RFC 3339 format, such as 2026-03-14T08:00:00Z. Defaults to the latest. Remove it after the restore.
                        maxLength: 64
                        minLength: 1
                        type: string
                      timeline:
                        description: A timeline that `milena backup list` shows. Defaults to the newest one that can be restored.
                        maxLength: 100
                        minLength: 1
                        type: string
                    type: object
                  serviceAccountAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the ServiceAccount NAME-broker, for workload identity. A change restarts the nodes.
                    type: object
                  url:
                    description: "Location of the objects, such as s3://bucket/prefix. Other schemes: gs, az and file. Each cluster needs its own URL."
                    maxLength: 1000
                    minLength: 1
                    type: string
                required:
                - url
                type: object
              podDisruptionBudget:
                description: Whether the operator writes PodDisruptionBudgets. Defaults to true. Without them, node drains do not wait for replicas.
                type: boolean
              podTemplate:
                description: Additions to the broker pods.
                properties:
                  affinity:
                    description: Node affinity, pod affinity and pod anti-affinity.
                    properties:
                      nodeAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                preference:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                weight:
                                  format: int32
                                  maximum: 2147483647
                                  minimum: -2147483648
                                  type: integer
                              required:
                              - preference
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            properties:
                              nodeSelectorTerms:
                                items:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                type: array
                            required:
                            - nodeSelectorTerms
                            type: object
                        type: object
                      podAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                podAffinityTerm:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                type: string
                                              operator:
                                                type: string
                                              values:
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                type: string
                                              operator:
                                                type: string
                                              values:
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  format: int32
                                  maximum: 2147483647
                                  minimum: -2147483648
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                labelSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  type: object
                                namespaces:
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                      podAntiAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                podAffinityTerm:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                type: string
                                              operator:
                                                type: string
                                              values:
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                type: string
                                              operator:
                                                type: string
                                              values:
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  format: int32
                                  maximum: 2147483647
                                  minimum: -2147483648
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                labelSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  type: object
                                namespaces:
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                    type: object
                  annotations:
                    additionalProperties:
                      type: string
                    description: Additional pod annotations.
                    type: object
                  env:
                    description: Additional environment variables of the brokers.
                    items:
                      properties:
                        name:
                          type: string
                        value:
                          type: string
                        valueFrom:
                          properties:
                            configMapKeyRef:
                              properties:
                                key:
                                  type: string
                                name:
                                  type: string
                                optional:
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                            fieldRef:
                              properties:
                                apiVersion:
                                  type: string
                                fieldPath:
                                  type: string
                              required:
                              - fieldPath
                              type: object
                            resourceFieldRef:
                              properties:
                                containerName:
                                  type: string
                                divisor:
                                  x-kubernetes-int-or-string: true
                                resource:
                                  type: string
                              required:
                              - resource
                              type: object
                            secretKeyRef:
                              properties:
                                key:
                                  type: string
                                name:
                                  type: string
                                optional:
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                          type: object
                      required:
                      - name
                      type: object
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional pod labels.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the nodes that may run the pods.
                    type: object
                  priorityClassName:
                    description: Name of the pods' PriorityClass.
                    maxLength: 253
                    minLength: 1
                    type: string
                  securityContext:
                    description: Security context of the pods. Replaces the default (user and group 10001, RuntimeDefault).
                    properties:
                      appArmorProfile:
                        properties:
                          localhostProfile:
                            type: string
                          type:
                            type: string
                        required:
                        - type
                        type: object
                      fsGroup:
                        format: int64
                        type: integer
                      fsGroupChangePolicy:
                        type: string
                      runAsGroup:
                        format: int64
                        type: integer
                      runAsNonRoot:
                        type: boolean
                      runAsUser:
                        format: int64
                        type: integer
                      seLinuxChangePolicy:
                        type: string
                      seLinuxOptions:
                        properties:
                          level:
                            type: string
                          role:
                            type: string
                          type:
                            type: string
                          user:
                            type: string
                        type: object
                      seccompProfile:
                        properties:
                          localhostProfile:
                            type: string
                          type:
                            type: string
                        required:
                        - type
                        type: object
                      supplementalGroups:
                        items:
                          format: int64
                          type: integer
                        type: array
                      supplementalGroupsPolicy:
                        type: string
                      sysctls:
                        items:
                          properties:
                            name:
                              type: string
                            value:
                              type: string
                          required:
                          - name
                          - value
                          type: object
                        type: array
                      windowsOptions:
                        properties:
                          gmsaCredentialSpec:
                            type: string
                          gmsaCredentialSpecName:
                            type: string
                          hostProcess:
                            type: boolean
                          runAsUserName:
                            type: string
                        type: object
                    type: object
                  terminationGracePeriodSeconds:
                    description: Time allowed for a broker's clean shutdown. Defaults to 60 seconds.
                    format: int64
                    maximum: 86400.0
                    minimum: 5.0
                    type: integer
                  tolerations:
                    description: Taints that the pods tolerate.
                    items:
                      properties:
                        effect:
                          type: string
                        key:
                          type: string
                        operator:
                          type: string
                        tolerationSeconds:
                          format: int64
                          type: integer
                        value:
                          type: string
                      type: object
                    type: array
                  topologySpreadConstraints:
                    description: How the pods spread over nodes and zones.
                    items:
                      properties:
                        labelSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    type: string
                                  operator:
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                          type: object
                        matchLabelKeys:
                          items:
                            type: string
                          type: array
                        maxSkew:
                          format: int32
                          maximum: 2147483647
                          minimum: -2147483648
                          type: integer
                        minDomains:
                          format: int32
                          maximum: 2147483647
                          minimum: -2147483648
                          type: integer
                        nodeAffinityPolicy:
                          type: string
                        nodeTaintsPolicy:
                          type: string
                        topologyKey:
                          type: string
                        whenUnsatisfiable:
                          type: string
                      required:
                      - maxSkew
                      - topologyKey
                      - whenUnsatisfiable
                      type: object
                    type: array
                  volumeMounts:
                    description: Additional volume mounts of the brokers.
                    items:
                      properties:
                        mountPath:
                          type: string
                        mountPropagation:
                          type: string
                        name:
                          type: string
                        readOnly:
                          type: boolean
                        recursiveReadOnly:
                          type: string
                        subPath:
                          type: string
                        subPathExpr:
                          type: string
                      required:
                      - mountPath
                      - name
                      type: object
                    type: array
                  volumes:
                    description: Additional volumes, in the format of a pod spec.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              rebalance:
                default: true
                description: Whether replicas and leaders move, so that racks, disks, counts and traffic stay even. This copies records over the network.
                type: boolean
              recovery:
                description: The recovery from a broker that stays down.
                properties:
                  delaySeconds:
                    default: 900
                    description: Time after which other brokers get its replicas. 0 means never.
                    format: int32
                    maximum: 2147483647
                    minimum: 0.0
                    type: integer
                  replaceVolumes:
                    default: false
                    description: Whether a node gets empty volumes once the Kubernetes node of its local volumes has not existed for delaySeconds.
                    type: boolean
                type: object
              resources:
                description: CPU and memory of each broker. The default requests are 100m and 512Mi.
                properties:
                  claims:
                    items:
                      properties:
                        name:
                          type: string
                        request:
                          type: string
                      required:
                      - name
                      type: object
                    type: array
                  limits:
                    additionalProperties:
                      x-kubernetes-int-or-string: true
                    type: object
                  requests:
                    additionalProperties:
                      x-kubernetes-int-or-string: true
                    type: object
                type: object
              restartPauseSeconds:
                description: Time for which a restarted broker must be ready before the next one stops, so that load balancers find it healthy. Defaults to 30 with a LoadBalancer listener, and otherwise to 0.
                format: int32
                maximum: 86400.0
                minimum: 0.0
                type: integer
              stopped:
                description: Whether all nodes are stopped. Their PVCs and Services stay. Not allowed with ephemeral storage.
                type: boolean
              storage:
                description: Storage of each broker. It can be expanded.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations for the PVCs, such as for backup tools. Removing one here does not remove it from the PVCs.
                    type: object
                  ephemeral:
                    default: false
                    description: Whether the volumes and their records are deleted with the pod. Meant for tests. Immutable.
                    type: boolean
                  expansionPauseSeconds:
                    description: The provider's pause between two expansions of a volume. Each automatic expansion is sized to last that long.
                    format: int32
                    maximum: 604800.0
                    minimum: 0.0
                    type: integer
                  maxSize:
                    description: Lets the brokers' volumes grow by themselves up to this size, before they fill up. The storage class must allow expansion.
                    maxLength: 32
                    minLength: 1
                    type: string
                  size:
                    description: Size of each volume, such as 100Gi. It can be raised while the brokers run if the storage class allows expansion. It can be lowered only while status.undersizedVolumes is set.
                    maxLength: 32
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: storage.size must be a positive quantity such as 100Gi
                      rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                  storageClassName:
                    description: Storage class. Defaults to the Kubernetes default. After a change, the nodes get new volumes one at a time and replicate their data from each other.
                    maxLength: 253
                    minLength: 1
                    type: string
                  volumes:
                    default: 1
                    description: Number of volumes per node. Partitions are spread across them. Immutable.
                    format: int32
                    maximum: 16.0
                    minimum: 1.0
                    type: integer
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: volumes is immutable
                  rule: self.volumes == oldSelf.volumes
                - message: ephemeral is immutable
                  rule: self.ephemeral == oldSelf.ephemeral
              topicNames:
                description: Pattern that all new topic names must match, however the topic is created. Internal topics are exempt.
                properties:
                  description:
                    description: Description for error messages, such as <domain>.<event or state>.v<version>.
                    maxLength: 500
                    minLength: 1
                    type: string
                  pattern:
                    description: A regular expression that the whole name must match, such as [a-z]+[.](event|state)[.]v[0-9]+.
                    maxLength: 1000
                    minLength: 1
                    type: string
                required:
                - pattern
                type: object
            required:
            - storage
            type: object
          status:
            default:
              observedGeneration: 0
            description: The observed state of the cluster.
            properties:
              brokers:
                default: 0
                description: Number of existing brokers.
                format: int32
                maximum: 2147483647
                minimum: -2147483648
                type: integer
              certificates:
                description: The CA certificate and the node certificates.
                items:
                  properties:
                    expires:
                      format: date-time
                      type: string
                    secretName:
                      type: string
                    waitsFor:
                      type: string
                  required:
                  - expires
                  - secretName
                  type: object
                type: array
              clusterId:
                description: The Kafka cluster id, which is stored on the volumes.
                type: string
              conditions:
                description: Ready, Progressing and Degraded; also Stalled while the spec is rejected.
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      type: string
                    status:
                      type: string
                    type:
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              features:
                additionalProperties:
                  format: int32
                  maximum: 2147483647
                  minimum: -2147483648
                  type: integer
                description: The finalized feature levels.
                type: object
              grownSize:
                description: The size to which the brokers' volumes have grown by themselves.
                type: string
              labelSelector:
                description: Label selector of the broker pods, for autoscalers.
                type: string
              leaving:
                description: Progress of a scale-down.
                properties:
                  bytes:
                    format: int64
                    type: integer
                  bytesAtFirst:
                    format: int64
                    type: integer
                  from:
                    format: int32
                    maximum: 2147483647
                    minimum: -2147483648
                    type: integer
                  partitions:
                    format: int64
                    type: integer
                  secondsLeft:
                    format: int64
                    type: integer
                  since:
                    format: date-time
                    type: string
                required:
                - bytes
                - bytesAtFirst
                - from
                - partitions
                - since
                type: object
              listeners:
                description: Addresses by listener.
                items:
                  description: The addresses of a listener.
                  properties:
                    addresses:
                      description: External address of each broker, ordered by broker id.
                      items:
                        type: string
                      type: array
                    bootstrapServers:
                      description: Value for a client's `bootstrap.servers`.
                      type: string
                    name:
                      description: Name of the listener.
                      type: string
                  required:
                  - bootstrapServers
                  - name
                  type: object
                type: array
              metadataVersion:
                description: The name of the cluster's metadata.version, such as 4.4-IV2.
                type: string
              moves:
                description: The running and planned moves of partitions. Absent if there are none.
                properties:
                  bytesLeft:
                    description: Bytes that have yet to be copied.
                    format: int64
                    type: integer
                  bytesTotal:
                    description: The most bytes that were left since the moves began.
                    format: int64
                    type: integer
                  partitions:
                    description: Number of partitions that have yet to move.
                    format: int64
                    type: integer
                  secondsLeft:
                    description: Estimated time for the copies.
                    format: int64
                    type: integer
                required:
                - bytesLeft
                - bytesTotal
                - partitions
                - secondsLeft
                type: object
              objectStorage:
                description: The timeline in the bucket, and the times that can be restored.
                properties:
                  lastUpdateTime:
                    description: Time of the last update. While the backup is current, the operator updates these fields every five minutes.
                    format: date-time
                    type: string
                  restorableFrom:
                    description: The earliest time that could be restored at lastUpdateTime.
                    type: string
                  restorableUntil:
                    description: The latest time that could be restored at lastUpdateTime.
                    type: string
                  timeline:
                    description: The timeline that the cluster writes to. Each restore starts a new one.
                    type: string
                type: object
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                type: integer
              plan:
                description: The operator's pending changes.
                properties:
                  id:
                    description: The id to put in the approval annotation.
                    type: string
                  steps:
                    description: The steps, in order.
                    items:
                      type: string
                    type: array
                required:
                - id
                - steps
                type: object
              readyBrokers:
                default: 0
                description: Number of ready brokers.
                format: int32
                maximum: 2147483647
                minimum: -2147483648
                type: integer
              topicDeletions:
                description: The next 100 topics to be deleted. Their KafkaTopics are gone; a new one cancels the deletion.
                items:
                  description: A scheduled deletion.
                  properties:
                    time:
                      description: When the topic and its records will be deleted.
                      format: date-time
                      type: string
                    topic:
                      description: Name of the topic in Kafka.
                      type: string
                  required:
                  - time
                  - topic
                  type: object
                type: array
              undersizedVolumes:
                description: Number of volumes that are missing, unbound or smaller than the size in the spec. Absent if there are none.
                format: int32
                maximum: 2147483647
                minimum: -2147483648
                type: integer
              versions:
                description: The versions of Milena that the nodes run.
                items:
                  type: string
                type: array
            type: object
        required:
        - spec
        title: KafkaCluster
        type: object
        x-kubernetes-validations:
        - message: "the name of a KafkaCluster becomes part of Service names: at most 40 lower-case letters, digits and '-', beginning with a letter, ending with a letter or a digit"
          rule: self.metadata.name.size() <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: a volume can grow, but not shrink
          rule: "!(true && isQuantity(self.spec.storage.size) && isQuantity(oldSelf.spec.storage.size) && quantity(self.spec.storage.size).isLessThan(quantity(oldSelf.spec.storage.size))) || has(oldSelf.status) && has(oldSelf.status.undersizedVolumes)"
        - message: a volume can grow, but not shrink
          rule: "!(has(self.spec.controllers) && has(oldSelf.spec.controllers) && isQuantity(self.spec.controllers.storage.size) && isQuantity(oldSelf.spec.controllers.storage.size) && quantity(self.spec.controllers.storage.size).isLessThan(quantity(oldSelf.spec.controllers.storage.size))) || has(oldSelf.status) && has(oldSelf.status.undersizedVolumes)"
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.labelSelector
        specReplicasPath: .spec.brokers
        statusReplicasPath: .status.brokers
      status: {}
