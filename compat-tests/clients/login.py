"""Logs in once for each line of the input: `login.py confluent|kafka-python BOOTSTRAP`.

A line is `MECHANISM USER SECRET PAUSE_MS`. The client asks for metadata before and after the pause
and prints `in`, or `refused` if it has understood that its login failed.
"""

import logging
import queue
import sys
import threading
import time


def confluent(bootstrap: str, mechanism: str, user: str, secret: str, pause: float) -> str:
    from confluent_kafka import KafkaError, KafkaException, Producer

    errors: list[int] = []
    settings: dict[str, object] = {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "error_cb": lambda error: errors.append(error.code()),
    }
    if mechanism == "OAUTHBEARER":
        settings["oauth_cb"] = lambda _: (secret, time.time() + 3600)
    else:
        settings |= {"sasl.username": user, "sasl.password": secret}
    client = Producer(settings)
    answers = 0
    while answers < 2 and KafkaError._AUTHENTICATION not in errors:
        try:
            client.list_topics(timeout=0.3)
            time.sleep(0 if answers else pause)
            answers += 1
        except KafkaException:
            pass
        client.poll(0)
    return "refused" if KafkaError._AUTHENTICATION in errors else "in"


def kafka_python(bootstrap: str, mechanism: str, user: str, secret: str, pause: float) -> str:
    from kafka import KafkaAdminClient
    from kafka.errors import SaslAuthenticationFailedError
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Token(AbstractTokenProvider):
        def token(self) -> str:
            return secret

    # It repeats a refused login for half a minute, and tells the cause only to its log.
    def hear(record: logging.LogRecord) -> bool:
        refused = any(isinstance(one, SaslAuthenticationFailedError) for one in record.args or ())
        if refused and threading.current_thread() not in earlier:
            outcomes.put("refused")
        return False

    def ask() -> None:
        client = KafkaAdminClient(
            bootstrap_servers=bootstrap,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism=mechanism,
            sasl_plain_username=user,
            sasl_plain_password=secret,
            sasl_oauth_token_provider=Token(),
        )
        client.list_topics()
        time.sleep(pause)
        client.list_topics()
        client.close()
        outcomes.put("in")

    outcomes: queue.Queue[str] = queue.Queue()
    # Not their numbers: a new thread may get that of one that is just ending.
    earlier = threading.enumerate()
    logging.getLogger("kafka.net.manager").filters = [hear]
    threading.Thread(target=ask, daemon=True).start()
    return outcomes.get()


log_in = {"confluent": confluent, "kafka-python": kafka_python}[sys.argv[1]]
for line in sys.stdin:
    mechanism, user, secret, pause_ms = line.split()
    print(log_in(sys.argv[2], mechanism, user, secret, int(pause_ms) / 1000))
