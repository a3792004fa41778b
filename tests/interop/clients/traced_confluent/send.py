"""Send one record with OpenTelemetry's instrumentation of confluent-kafka, and print the ids of its span."""

import sys

from confluent_kafka import Producer
from opentelemetry.instrumentation.confluent_kafka import ConfluentKafkaInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(exporter))
producer = ConfluentKafkaInstrumentor.instrument_producer(Producer({"bootstrap.servers": sys.argv[1]}), provider)
producer.produce("orders", b"tea")
assert producer.flush(30) == 0
(span,) = exporter.get_finished_spans()
print(span.context.trace_id, span.context.span_id)
