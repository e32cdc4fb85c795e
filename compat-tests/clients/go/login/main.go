// As login.py, with franz-go or sarama: `login CLIENT BOOTSTRAP`.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type login struct {
	mechanism, user, secret string
	pauseMs                 int
}

func (l login) ofFranz() sasl.Mechanism {
	return map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: l.user, Pass: l.secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: l.user, Pass: l.secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: l.user, Pass: l.secret}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: l.secret}.AsMechanism(),
	}[l.mechanism]
}

func (l login) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: l.secret}, nil
}

func (l login) twice(ask func() error) error {
	if err := ask(); err != nil {
		return err
	}
	time.Sleep(time.Duration(l.pauseMs) * time.Millisecond)
	return ask()
}

// Sarama leaves the arithmetic of SCRAM to its user.
type conversation struct {
	mechanism sasl.Mechanism
	session   sasl.Session
	done      bool
}

func (c *conversation) Begin(_, _, _ string) error { return nil }
func (c *conversation) Done() bool                 { return c.done }

func (c *conversation) Step(challenge string) (_ string, err error) {
	var message []byte
	if c.session == nil {
		c.session, message, err = c.mechanism.Authenticate(context.Background(), "")
	} else {
		c.done, message, err = c.session.Challenge([]byte(challenge))
	}
	return string(message), err
}

func withFranz(l login) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(os.Args[2]), kgo.SASL(l.ofFranz()))
	if err != nil {
		return err
	}
	defer client.Close()
	return l.twice(func() error { return client.Ping(context.Background()) })
}

func withSarama(l login) error {
	config := sarama.NewConfig()
	config.Metadata.Retry.Max = 0
	settings := &config.Net.SASL
	settings.Enable, settings.Mechanism = true, sarama.SASLMechanism(l.mechanism)
	settings.User, settings.Password, settings.TokenProvider = l.user, l.secret, l
	settings.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient {
		return &conversation{mechanism: l.ofFranz()}
	}
	// The secret of Kerberos is a keytab. GSSAPI-0 is the exchange without Kafka's headers.
	if strings.HasPrefix(l.mechanism, "GSSAPI") {
		settings.Mechanism = sarama.SASLTypeGSSAPI
		settings.GSSAPI = sarama.GSSAPIConfig{
			AuthType: sarama.KRB5_KEYTAB_AUTH, KeyTabPath: l.secret, Username: l.user,
			KerberosConfigPath: os.Getenv("KRB5_CONFIG"), ServiceName: "kafka", Realm: "OTTLA.TEST",
			DisablePAFXFAST: true,
		}
	}
	if l.mechanism == "GSSAPI-0" {
		settings.Version, config.ApiVersionsRequest = sarama.SASLHandshakeV0, false
	}
	client, err := sarama.NewClient(os.Args[2:], config)
	if err != nil {
		return err
	}
	defer client.Close()
	return l.twice(func() error { return client.RefreshMetadata() })
}

func main() {
	logIn := map[string]func(login) error{"franz": withFranz, "sarama": withSarama}[os.Args[1]]
	for {
		var l login
		if _, err := fmt.Scanln(&l.mechanism, &l.user, &l.secret, &l.pauseMs); err != nil {
			return
		}
		switch err := logIn(l); {
		case err == nil:
			fmt.Println("in")
		case errors.Is(err, kerr.SaslAuthenticationFailed),
			errors.Is(err, sarama.ErrSASLAuthenticationFailed):
			fmt.Println("refused")
		default:
			fmt.Println(err)
		}
	}
}
