"""Benchmarks. `bench` compares Ottla with Apache Kafka and a C baseline; docs/performance.md lists the others."""
