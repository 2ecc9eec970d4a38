"""librdkafka consumer for the records of produce.py. It has default settings, except that its new group begins at the earliest offset.

Usage: consume.py BOOTSTRAP TOPIC. Exits when stdin closes. Prints `A NUMBER PARTITION MICROSECONDS` for each record.
"""

import sys
import threading
import time

from confluent_kafka import Consumer

bootstrap, topic = sys.argv[1:3]
end = threading.Thread(target=sys.stdin.read, daemon=True)
end.start()
consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "auto.offset.reset": "earliest"})
consumer.subscribe([topic])
while end.is_alive():
    for record in consumer.consume(1000, 0.05):
        if record.error():
            print(record.error(), file=sys.stderr)
        else:
            print("A", int((record.value() or b"").split()[0]), record.partition(), time.time_ns() // 1000)
    sys.stdout.flush()
consumer.close()
