<?xml version="1.0" encoding="UTF-8"?>
<!-- One Maven artifact with its runtime dependencies. Not every Debezium connector has a published plugin archive. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>moldau</groupId>
  <artifactId>debezium-peer</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>${wanted.group}</groupId>
      <artifactId>${wanted.artifact}</artifactId>
      <version>${wanted.version}</version>
    </dependency>
  </dependencies>
</project>
