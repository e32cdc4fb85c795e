// franz-go's registry client: `serializers BOOTSTRAP REGISTRY`. It brings no codecs, so it adds an
// order to the topic json only, prints whose orders are there, and tries the rest of its calls.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

type order struct {
	ID       int               `json:"id"`
	Customer map[string]string `json:"customer"`
}

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func expect(got any, wanted string) {
	if fmt.Sprint(got) != wanted {
		panic(fmt.Sprintf("%v, not %s", got, wanted))
	}
}

func code(_ any, err error) int {
	var refusal *sr.ResponseError
	if errors.As(err, &refusal) {
		return refusal.ErrorCode
	}
	return 0
}

func main() {
	registry := must(sr.NewClient(sr.URLs(os.Args[2])))
	schema := must(registry.CreateSchema(ctx, "json-value", sr.Schema{
		Schema:     string(must(os.ReadFile("order.json"))),
		Type:       sr.TypeJSON,
		References: []sr.SchemaReference{{Name: "customer.json", Subject: "customer.json", Version: 1}},
	}))
	var serde sr.Serde
	serde.Register(schema.ID, order{}, sr.EncodeFn(json.Marshal), sr.DecodeFn(json.Unmarshal))
	client := must(kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.ConsumeTopics("json")))
	defer client.Close()
	value := serde.MustEncode(order{7, map[string]string{"name": "go"}})
	last := must(client.ProduceSync(ctx, &kgo.Record{Topic: "json", Value: value}).First())
	fmt.Print("json")
	for read := int64(0); read <= last.Offset; {
		client.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			fmt.Print(" ", must(serde.DecodeNew(record.Value)).(*order).Customer["name"])
			read++
		})
	}
	expect(must(registry.SchemaReferences(ctx, "customer.json", 1))[0].Subject, "json-value")
	expect(code(registry.DeleteSubject(ctx, "customer.json", sr.SoftDelete)), "42206")
	administer(registry)
}

func administer(registry *sr.Client) {
	const subject = "counts/daily"
	narrow, wide := sr.Schema{Schema: `"int"`}, sr.Schema{Schema: `"long"`}
	first := must(registry.CreateSchema(ctx, subject, narrow))
	expect(must(registry.CheckCompatibility(ctx, subject, -1, wide)).Is, "true")
	full := sr.SetCompatibility{Level: sr.CompatFull}
	expect(registry.SetCompatibility(ctx, full, subject)[0].Err, "<nil>")
	expect(registry.Compatibility(ctx, subject)[0].Level, "FULL")
	expect(must(registry.CheckCompatibility(ctx, subject, -2, wide)).Is, "false")
	expect(registry.ResetCompatibility(ctx, subject)[0].Err, "<nil>")
	expect(registry.SetMode(ctx, sr.ModeReadOnly, subject)[0].Err, "<nil>")
	expect(code(registry.CreateSchema(ctx, subject, wide)), "42205")
	expect(registry.ResetMode(ctx, subject)[0].Err, "<nil>")
	expect(must(registry.CreateSchema(ctx, subject, wide)).Version, "2")
	expect(must(registry.LookupSchema(ctx, subject, narrow)).Version, "1")
	expect(must(registry.SchemaTextByID(ctx, first.ID)), narrow.Schema)
	expect(must(registry.SchemaByGUID(ctx, first.GUID)).Schema.Schema, narrow.Schema)
	expect(len(must(registry.SupportedTypes(ctx))), "3")
	expect(must(registry.Contexts(ctx)), "[.]")
	expect(code(registry.DeleteSubject(ctx, subject, sr.HardDelete)), "40405")
	expect(must(registry.DeleteSubject(ctx, subject, sr.SoftDelete)), "[1 2]")
	expect(must(registry.DeleteSubject(ctx, subject, sr.HardDelete)), "[1 2]")
	expect(code(registry.SchemaByID(ctx, first.ID)), "40403")
	expect(registry.SetMode(ctx, sr.ModeImport, subject)[0].Err, "<nil>")
	expect(must(registry.CreateSchemaWithIDAndVersion(ctx, subject, wide, 500, 9)).Version, "9")
}
