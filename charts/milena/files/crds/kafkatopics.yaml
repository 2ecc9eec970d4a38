---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kafkatopics.kafka.milena.dev
spec:
  group: kafka.milena.dev
  names:
    categories:
    - milena
    kind: KafkaTopic
    plural: kafkatopics
    shortNames:
    - kt
    - topic
    singular: kafkatopic
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - description: Name of the topic in Kafka
      jsonPath: .status.topicName
      name: Topic
      type: string
    - description: Desired number of partitions
      jsonPath: .spec.partitions
      name: Partitions
      type: integer
    - description: Partitions that the topic has
      jsonPath: .status.partitions
      name: Actual
      type: integer
    - description: Replicas that each partition has
      jsonPath: .status.replicationFactor
      name: Replication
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
        description: A topic of a Kafka cluster.
        properties:
          spec:
            description: A topic of a Kafka cluster.
            properties:
              clusterRef:
                description: The cluster that the topic belongs to. Immutable.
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
              config:
                additionalProperties:
                  x-kubernetes-preserve-unknown-fields: true
                description: Kafka topic configuration. Keys that are not listed keep their current value.
                maxProperties: 256
                type: object
              deletionDelaySeconds:
                description: Seconds for which a topic with records keeps working after this resource is deleted. A KafkaTopic that names it in this time cancels the deletion. Defaults to 86400, one day. 0 deletes the topic at once.
                format: int32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              deletionPolicy:
                default: Delete
                description: Whether the topic and its records are deleted or retained when this resource is deleted.
                enum:
                - Delete
                - Retain
                type: string
              partitions:
                description: Number of partitions. It can be raised but not lowered. With a multiple of the current number, consumer groups read each key in order. Any other number waits until they have caught up.
                format: int32
                maximum: 100000.0
                minimum: 1.0
                type: integer
              replicationFactor:
                description: Number of replicas per partition. If unset, the topic gains replicas with the cluster, up to 3, and never loses any. Changing it reassigns replicas.
                format: int32
                maximum: 1000.0
                minimum: 1.0
                type: integer
              topicName:
                description: Name of the topic in Kafka. Defaults to the resource's name. Immutable.
                maxLength: 249
                minLength: 1
                type: string
            required:
            - clusterRef
            - partitions
            type: object
            x-kubernetes-validations:
            - message: clusterRef is immutable
              rule: self.clusterRef == oldSelf.clusterRef
          status:
            default:
              observedGeneration: 0
            description: The observed state of the topic.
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
              configKeys:
                description: The config keys that this resource has set. They are reset when they are removed from the spec.
                items:
                  type: string
                type: array
              groups:
                description: "The groups that read the topic: the 20 with the most members."
                items:
                  description: A group that reads a topic.
                  properties:
                    assignor:
                      description: The last known assignor of the group.
                      type: string
                    idleMembers:
                      description: Members that have no partition.
                      format: int32
                      maximum: 2147483647.0
                      minimum: 0.0
                      type: integer
                    members:
                      description: Members of the group.
                      format: int32
                      maximum: 2147483647.0
                      minimum: 0.0
                      type: integer
                    name:
                      description: The group id.
                      type: string
                    withheldPartitions:
                      description: New partitions that the group gets when it has read the older records of their keys.
                      format: int32
                      maximum: 2147483647.0
                      minimum: 0.0
                      type: integer
                  required:
                  - members
                  - name
                  type: object
                type: array
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                maximum: 9007199254740991.0
                minimum: 0.0
                type: integer
              partitions:
                description: Partitions that the topic has.
                format: int32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              partitionsMoving:
                description: Partitions whose replicas are moving.
                format: int32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              plan:
                description: Changes that delete records or replicas, or change the order of keys. The spec waits until the annotation kafka.milena.dev/approved-plan has this id.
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
              replicationFactor:
                description: Replicas that each partition has.
                format: int32
                maximum: 2147483647.0
                minimum: 0.0
                type: integer
              topicId:
                description: The Kafka id of the topic that last matched this resource. With deletionPolicy Delete, that topic is deleted with the resource.
                type: string
              topicName:
                description: Name of the topic in Kafka.
                type: string
            type: object
        required:
        - spec
        title: KafkaTopic
        type: object
        x-kubernetes-validations:
        - message: a topic's name (spec.topicName, else the resource's name) has 1 to 249 letters, digits, '.', '_' and '-', and is neither '.' nor '..'
          rule: "(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name).matches('^[a-zA-Z0-9._-]{1,249}$') && !((has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) in ['.', '..'])"
        - message: __consumer_offsets, __transaction_state, __cluster_metadata and __share_group_state are Kafka's internal topics
          rule: "!((has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) in ['__consumer_offsets', '__transaction_state', '__cluster_metadata', '__share_group_state'])"
        - message: topicName is immutable
          rule: "(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) == (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)"
        - fieldPath: .spec
          messageExpression: "'partitions can grow but never shrink: the topic has %d, the change asks for %d'.format([oldSelf.spec.partitions, self.spec.partitions])"
          rule: self.spec.partitions >= oldSelf.spec.partitions || oldSelf.?status.?conditions[?0].?reason.orValue('') in ['RefusedByKafka', 'WaitingForGroups', 'ApprovalPending'] && self.spec.partitions >= oldSelf.status.?partitions.orValue(0)
    served: true
    storage: true
    subresources:
      status: {}
