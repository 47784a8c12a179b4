<?xml version="1.0" encoding="UTF-8"?>
<!-- Workflow workers. They are apart from ../java, whose actor package is older and fits no newer one. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>callboard</groupId>
  <artifactId>sdk-workflows-test</artifactId>
  <version>1</version>
  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <target>target</target>
    <dapr.version>1.19.0</dapr.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>io.dapr</groupId>
      <artifactId>dapr-sdk-workflows</artifactId>
      <version>${dapr.version}</version>
    </dependency>
  </dependencies>
  <build>
    <directory>${target}</directory>
    <plugins>
      <!-- The default of Debian's Maven ignores maven.compiler.release. -->
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
      </plugin>
    </plugins>
  </build>
</project>
