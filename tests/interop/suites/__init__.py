"""Other projects' test suites and applications, unmodified, against the broker under test.

`make suites` fetches them into `.cache/` and runs them on Ottla and on Apache Kafka. The results of kafka-python and
node-rdkafka must equal those recorded on Kafka 4.4 (`OTTLA_RECORD_SUITES=1` records them). The tests marked `suites`
are too long for CI.
"""
