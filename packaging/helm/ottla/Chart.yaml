apiVersion: v2
name: ottla
description: A cluster of Ottla brokers, which speak the protocol of Apache Kafka
type: application
version: 0.5.0
appVersion: 0.5.0
