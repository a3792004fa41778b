<?xml version="1.0" encoding="UTF-8"?>
<!-- Jafka, with its own Java client. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ottla</groupId><artifactId>parent</artifactId><version>1</version>
    <relativePath>../../../../tools/maven/parent.xml</relativePath>
  </parent>
  <artifactId>jafka-client</artifactId>
  <dependencies>
    <dependency><groupId>io.jafka</groupId><artifactId>jafka</artifactId><version>3.0.6</version></dependency>
  </dependencies>
</project>
