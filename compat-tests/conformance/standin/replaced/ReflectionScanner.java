// A Connect worker in the tests finds its plug-ins twice, and requires equal results. Kafka's class reads every jar
// of the class path for that, which takes longer than most cases.
package org.apache.kafka.connect.runtime.isolation;

public class ReflectionScanner extends ServiceLoaderScanner { }
