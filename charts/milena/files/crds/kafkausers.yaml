---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kafkausers.kafka.milena.dev
spec:
  group: kafka.milena.dev
  names:
    categories:
    - milena
    kind: KafkaUser
    plural: kafkausers
    shortNames:
    - ku
    singular: kafkauser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - description: How the user authenticates
      jsonPath: .spec.authentication.type
      name: Authentication
      type: string
    - description: The user's principal in Kafka
      jsonPath: .status.principal
      name: Principal
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].reason
      name: Reason
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A user of a Kafka cluster.
        properties:
          spec:
            description: A user of a Kafka cluster.
            properties:
              authentication:
                description: How the user authenticates. If unset, the operator creates no credentials, and the user needs a mechanism that is configured on the brokers.
                properties:
                  password:
                    description: The source of the password. If unset, the operator generates a random one.
                    properties:
                      valueFrom:
                        description: The source of the password.
                        properties:
                          secretKeyRef:
                            description: A key of a Secret in the namespace of the user.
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
                        required:
                        - secretKeyRef
                        type: object
                    required:
                    - valueFrom
                    type: object
                  renewalDays:
                    description: Number of days before its expiry at which a certificate is renewed. Defaults to 30.
                    format: uint32
                    maximum: 36500.0
                    minimum: 1.0
                    type: integer
                  type:
                    description: "tls: a certificate in the user's Secret. tls-external: an externally issued certificate for CN=<name>. scram-sha-512: a password in the user's Secret."
                    enum:
                    - tls
                    - tls-external
                    - scram-sha-512
                    type: string
                  validityDays:
                    description: Validity of a certificate, in days. Defaults to 365.
                    format: uint32
                    maximum: 36500.0
                    minimum: 1.0
                    type: integer
                required:
                - type
                type: object
                x-kubernetes-validations:
                - message: authentication.password requires type scram-sha-512
                  rule: "!has(self.password) || self.type == 'scram-sha-512'"
                - message: authentication.validityDays and renewalDays require type tls
                  rule: (!has(self.validityDays) && !has(self.renewalDays)) || self.type == 'tls'
                - message: authentication.renewalDays (30 when absent) must be less than validityDays (365 when absent)
                  rule: "(has(self.renewalDays) ? self.renewalDays : 30) < (has(self.validityDays) ? self.validityDays : 365)"
              authorization:
                description: The user's ACLs.
                properties:
                  acls:
                    description: The ACLs. A deny ACL takes precedence over all allow ACLs.
                    items:
                      description: An ACL, which allows or denies operations on resources.
                      properties:
                        host:
                          default: "*"
                          description: The client IP address or CIDR range. * means all addresses.
                          maxLength: 45
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "acls[].host must be an IP address, a CIDR range or *: brokers do not resolve host names"
                            rule: self == '*' || isIP(self) || isCIDR(self)
                        operations:
                          description: The operations to allow or deny.
                          items:
                            description: An operation on a resource. The discriminants are Kafka's codes.
                            enum:
                            - All
                            - Read
                            - Write
                            - Create
                            - Delete
                            - Alter
                            - Describe
                            - ClusterAction
                            - DescribeConfigs
                            - AlterConfigs
                            - IdempotentWrite
                            type: string
                          maxItems: 11
                          minItems: 1
                          type: array
                        resource:
                          description: The resources that the ACL applies to.
                          properties:
                            name:
                              description: The resource name or name prefix. * means all resources.
                              maxLength: 1000
                              minLength: 1
                              type: string
                            patternType:
                              default: literal
                              description: "literal: the resource with exactly this name. prefix: all resources whose names start with it."
                              enum:
                              - literal
                              - prefix
                              type: string
                            type:
                              description: The kind of resource.
                              enum:
                              - topic
                              - group
                              - cluster
                              - transactionalId
                              type: string
                          required:
                          - type
                          type: object
                          x-kubernetes-validations:
                          - message: "acls[].resource.name is missing: use * for all names"
                            rule: self.type == 'cluster' || has(self.name)
                          - message: acls[].resource of type cluster must not have a name
                            rule: self.type != 'cluster' || !has(self.name) || self.name == 'kafka-cluster'
                        type:
                          default: allow
                          description: Whether the operations are allowed or denied.
                          enum:
                          - allow
                          - deny
                          type: string
                      required:
                      - operations
                      - resource
                      type: object
                    maxItems: 1000
                    type: array
                  type:
                    description: "simple: use the ACLs listed in acls."
                    enum:
                    - simple
                    type: string
                required:
                - acls
                - type
                type: object
              clusterRef:
                description: The cluster that the user belongs to. Immutable.
                properties:
                  name:
                    description: Name of the KafkaCluster.
                    maxLength: 253
                    minLength: 1
                    type: string
                  namespace:
                    description: Namespace of the KafkaCluster. Defaults to this resource's namespace. A cluster in another namespace must list this one as allowed.
                    maxLength: 63
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              quotas:
                description: The user's quotas on each broker. Only the listed quotas are set.
                properties:
                  consumerByteRate:
                    description: Bytes per second that the user may fetch.
                    format: int64
                    minimum: 1.0
                    type: integer
                  controllerMutationRate:
                    description: Partitions per second that the user may create or delete.
                    format: double
                    type: number
                    x-kubernetes-validations:
                    - message: quotas.controllerMutationRate must be more than 0
                      rule: self > 0.0
                  producerByteRate:
                    description: Bytes per second that the user may produce.
                    format: int64
                    minimum: 1.0
                    type: integer
                  requestPercentage:
                    description: Percentage of a broker thread's time that the user's requests may use. 100 is one full thread.
                    format: double
                    type: number
                    x-kubernetes-validations:
                    - message: quotas.requestPercentage must be more than 0
                      rule: self > 0.0
                type: object
              secretName:
                description: Name of the Secret with the credentials. Defaults to the resource's name. Immutable.
                maxLength: 253
                minLength: 1
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              template:
                description: Additions to the objects that the operator generates for the user.
                properties:
                  secret:
                    description: Additions to the Secret with the user's credentials.
                    properties:
                      metadata:
                        description: Labels and annotations of the Secret.
                        properties:
                          annotations:
                            additionalProperties:
                              type: string
                            description: Annotations to add.
                            maxProperties: 256
                            type: object
                          labels:
                            additionalProperties:
                              type: string
                            description: Labels to add. The operator's own labels take precedence.
                            maxProperties: 256
                            type: object
                        type: object
                    type: object
                type: object
            required:
            - clusterRef
            type: object
            x-kubernetes-validations:
            - message: clusterRef is immutable
              rule: self.clusterRef == oldSelf.clusterRef
            - message: secretName is immutable
              rule: has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)
          status:
            default:
              observedGeneration: 0
            description: The observed state of the user.
            properties:
              certificateExpires:
                description: When the certificate in the Secret expires. It is renewed before that time.
                format: date-time
                type: string
              conditions:
                description: Ready, Progressing, Degraded.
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
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                maximum: 9007199254740991.0
                minimum: 0.0
                type: integer
              principal:
                description: The user's principal, as used in ACLs.
                type: string
              secret:
                description: The Secret that holds the client's credentials.
                type: string
              secretVersion:
                description: The versions of the Secret and of its source that were last applied to the cluster.
                type: string
              written:
                description: The credential, ACLs and quotas that this resource has written for the principal. Only these are deleted with the resource.
                properties:
                  acls:
                    description: The ACLs that this KafkaUser manages.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  password:
                    description: True if this KafkaUser manages the SCRAM credential.
                    type: boolean
                  quotas:
                    description: The Kafka keys of the quotas that this KafkaUser manages.
                    items:
                      type: string
                    type: array
                type: object
            type: object
        required:
        - spec
        title: KafkaUser
        type: object
        x-kubernetes-validations:
        - message: the name of a user with certificate authentication may have at most 64 characters
          rule: "!has(self.spec.authentication) || self.spec.authentication.type == 'scram-sha-512' || self.metadata.name.size() <= 64"
    served: true
    storage: true
    subresources:
      status: {}
