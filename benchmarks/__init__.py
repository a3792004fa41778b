"""Benchmarks. `bench` compares Ottla with Apache Kafka and a C baseline; README.md lists the others."""
