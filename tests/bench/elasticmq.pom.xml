<!-- The dependencies of ElasticMQ's server, which `make bench NAME=peers` copies to target/peers. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>hearth</groupId>
  <artifactId>benchmark-peers</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.elasticmq</groupId>
      <artifactId>elasticmq-server_2.13</artifactId>
      <version>1.7.1</version>
    </dependency>
  </dependencies>
</project>
