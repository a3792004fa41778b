<?xml version="1.0" encoding="UTF-8"?>
<!-- Testcontainers and Kafka's client. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ottla</groupId><artifactId>parent</artifactId><version>1</version>
    <relativePath>../../../../tools/maven/parent.xml</relativePath>
  </parent>
  <artifactId>testcontainers</artifactId>
  <dependencies>
    <dependency><groupId>org.testcontainers</groupId><artifactId>testcontainers-kafka</artifactId><version>2.0.5</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
