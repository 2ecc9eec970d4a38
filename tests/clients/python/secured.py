"""The confluent-kafka (librdkafka) and kafka-python clients for tests/clients/secured.rs, which defines the expected results.

Usage: secured.py confluent|kafka-python SETTINGS TOPIC (a JSON file with the settings of the client)
"""

import json
import sys
import time
from pathlib import Path

TIMEOUT_S = 20


def confluent(settings: dict[str, str], topic: str) -> str:
    from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

    errors: list[object] = []
    client = {**settings, "error_cb": errors.append}
    producer = Producer(client)
    producer.produce(topic, "confluent", on_delivery=lambda error, _: error and errors.append(error))
    deadline = time.monotonic() + TIMEOUT_S
    while len(producer) and not errors and time.monotonic() < deadline:
        producer.poll(0.1)
    if len(producer) or errors:
        raise KafkaException(*errors[:1])
    consumer = Consumer({**client, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    message = consumer.poll(TIMEOUT_S)
    if message is None or message.error():
        raise KafkaException(*errors[:1])
    value = message.value().decode()
    consumer.close()
    return value


def kafka_python(settings: dict[str, object], topic: str) -> str:
    from kafka import KafkaConsumer, KafkaProducer, TopicPartition
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Provider(AbstractTokenProvider):
        def token(self) -> str:
            return str(token)

    if token := settings.pop("token", None):
        settings["sasl_oauth_token_provider"] = Provider()
    producer = KafkaProducer(**settings, max_block_ms=TIMEOUT_S * 1000, bootstrap_timeout_ms=3000)
    producer.send(topic, b"kafka-python").get(TIMEOUT_S)
    producer.close()
    consumer = KafkaConsumer(**settings, auto_offset_reset="earliest", consumer_timeout_ms=TIMEOUT_S * 1000)
    consumer.assign([TopicPartition(topic, 0)])
    value = next(consumer).value.decode()
    consumer.close()
    return value


family, path, name = sys.argv[1:]
run = {"confluent": confluent, "kafka-python": kafka_python}[family]
print("read", run(json.loads(Path(path).read_text()), name))
