---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kafkamirrors.kafka.milena.dev
spec:
  group: kafka.milena.dev
  names:
    categories:
    - milena
    kind: KafkaMirror
    plural: kafkamirrors
    shortNames:
    - km
    singular: kafkamirror
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .spec.source.bootstrapServers
      name: Source
      priority: 1
      type: string
    - jsonPath: .status.state
      name: State
      type: string
    - jsonPath: .status.topics
      name: Topics
      type: integer
    - description: Offsets that are not copied yet
      jsonPath: .status.lag
      name: Lag
      type: integer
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
        description: Copies topics from another Kafka cluster and keeps their offsets.
        properties:
          spec:
            description: Copies topics from another Kafka cluster and keeps their offsets.
            properties:
              acceptDifferences:
                description: Whether a promotion, failover or deletion continues although the clusters differ, as with a skipped topic or a lag.
                type: boolean
              acls:
                default: false
                description: Whether the source's ACLs are copied. The source's administrators can then grant permissions in this cluster.
                type: boolean
              clusterRef:
                description: The cluster that receives the copy. It must be in the namespace of this resource. Immutable.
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
              groups:
                default: .*
                description: A Java regular expression that matches the whole id of each group whose offsets are copied.
                maxLength: 8000
                type: string
              ownRetention:
                description: Whether the copies keep the records that the source deletes. Retention keys are then copied only to new topics. Removing the field changes nothing. A change to false deletes those records.
                type: boolean
              rate:
                description: Bytes per second that each broker may fetch from the source, such as 50Mi. Unlimited if unset.
                maxLength: 32
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: rate must be a positive quantity such as 50Mi
                  rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
              source:
                description: The cluster to copy from.
                properties:
                  bootstrapServers:
                    description: Addresses as host:port, separated by commas.
                    maxLength: 8000
                    minLength: 1
                    type: string
                  caSecretName:
                    description: A Secret whose ca.crt verifies the source, in place of the one in secretName. Strimzi names it CLUSTER-cluster-ca-cert.
                    maxLength: 253
                    minLength: 1
                    type: string
                  secretName:
                    description: "A Secret with the credentials: sasl.jaas.config, username and password, user.crt and user.key, or client.properties. Its ca.crt verifies the source. With a Secret, the brokers use TLS unless its key security.protocol says otherwise."
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - bootstrapServers
                type: object
              state:
                default: Following
                description: Following keeps the topics read-only. Promoted makes each topic writable once its source is idle and completely copied. FailedOver makes all topics writable without the records that cannot be copied. A writable topic never follows again.
                enum:
                - Following
                - Promoted
                - FailedOver
                type: string
              topics:
                default: .*
                description: A Java regular expression that matches the whole name of each topic to copy. Internal topics are never copied.
                maxLength: 8000
                minLength: 1
                type: string
            required:
            - clusterRef
            - source
            type: object
            x-kubernetes-validations:
            - message: clusterRef is immutable
              rule: self.clusterRef == oldSelf.clusterRef
          status:
            default:
              observedGeneration: 0
            description: The observed state of the mirror.
            properties:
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
              lag:
                description: Offsets that are not copied yet, summed over all partitions. Absent if unknown, or if no topic follows.
                format: int64
                maximum: 9007199254740991.0
                minimum: 0.0
                type: integer
              lastUpdateTime:
                description: When the progress in this status last changed.
                format: date-time
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                maximum: 9007199254740991.0
                minimum: 0.0
                type: integer
              promotedTopics:
                default: 0
                description: Number of those topics that are writable.
                format: int32
                maximum: 2147483647
                minimum: -2147483648
                type: integer
              recordsNotCopied:
                description: The first partitions whose source has more records than the promoted copy. They are kept after the source is shut down.
                type: string
              settingsVersion:
                description: Identifies the spec and the versions of the Secrets that were last applied.
                type: string
              state:
                default: Starting
                description: The state that the mirror has reached.
                enum:
                - Starting
                - Following
                - Promoting
                - Promoted
                - FailingOver
                - FailedOver
                type: string
              topics:
                default: 0
                description: Number of topics that the mirror has created.
                format: int32
                maximum: 2147483647
                minimum: -2147483648
                type: integer
              warnings:
                description: The first warnings about skipped topics, groups and keys. They are kept after a promotion or failover.
                items:
                  type: string
                type: array
            type: object
        required:
        - spec
        title: KafkaMirror
        type: object
        x-kubernetes-validations:
        - message: a mirror's name has at most 63 characters and no dots
          rule: self.metadata.name.matches('^[a-z0-9-]{1,63}$')
        - fieldPath: .spec
          message: state cannot change after a failover or a complete promotion
          rule: self.spec.state == oldSelf.spec.state || oldSelf.spec.state == 'Following' || oldSelf.spec.state == 'Promoted' && oldSelf.?status.?state.orValue('') != 'Promoted'
    served: true
    storage: true
    subresources:
      status: {}
