<?xml version="1.0" encoding="UTF-8"?>
<!-- The oldest Java client that Kafka 4 serves (KIP-896). -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ottla</groupId><artifactId>parent</artifactId><version>1</version>
    <relativePath>../../../../tools/maven/parent.xml</relativePath>
  </parent>
  <artifactId>oldest-java</artifactId>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>2.1.0</version></dependency>
  </dependencies>
</project>
