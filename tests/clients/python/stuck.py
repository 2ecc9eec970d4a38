"""Detects a librdkafka consumer that must be replaced."""

from confluent_kafka import KafkaError

COORDINATOR_CHANGES = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError._TRANSPORT)


def is_stuck(error: KafkaError | None) -> bool:
    """After this error, librdkafka never fetches its new partitions (librdkafka issue 5586)."""
    return error is not None and error.code() in COORDINATOR_CHANGES and error.str().startswith("Failed to fetch committed offsets")
