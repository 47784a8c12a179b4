package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	dapr "github.com/dapr/go-sdk/client"
)

// Uses a host through the node, step by step. It fails at the first step with an unexpected result.
type conversation struct {
	client    dapr.Client
	app, host string
}

func expect(err error, what string) {
	if err != nil {
		fmt.Printf("%s: %v\n", what, err)
		os.Exit(1)
	}
}

// Compares as JSON.
func same(seen []byte, expected string, what string) {
	var one, other any
	expect(json.Unmarshal(seen, &one), what)
	expect(json.Unmarshal([]byte(expected), &other), what)
	if !reflect.DeepEqual(one, other) {
		fmt.Printf("%s: %s instead of %s\n", what, seen, expected)
		os.Exit(1)
	}
	fmt.Println("ok:", what)
}

func (c *conversation) ask(id, method, arguments string) ([]byte, error) {
	// A host of this package registers its methods under their names in the source.
	if c.host == "go" {
		method = strings.ToUpper(method[:1]) + method[1:]
	}
	request := &dapr.InvokeActorRequest{ActorType: "Hobbit", ActorID: id, Method: method, Data: []byte(arguments)}
	answer, err := c.client.InvokeActor(context.Background(), request)
	if err != nil {
		return nil, err
	}
	return answer.Data, nil
}

func (c *conversation) call(id, method, arguments string) []byte {
	answer, err := c.ask(id, method, arguments)
	expect(err, method)
	return answer
}

func (c *conversation) count(event string) int {
	answer, err := c.client.InvokeMethod(context.Background(), c.app, "events", "get")
	expect(err, "events")
	var events []string
	expect(json.Unmarshal(answer, &events), "events")
	return len(slices.DeleteFunc(events, func(seen string) bool { return seen != event }))
}

// Keys that belong to no actor.
func (c *conversation) generalState() {
	ctx, store := context.Background(), "statestore"
	expect(c.client.SaveState(ctx, store, "bag", []byte(`{"apples":1}`), nil), "a saved value")
	first, err := c.client.GetState(ctx, store, "bag", nil)
	expect(err, "a saved value")
	same(first.Value, `{"apples":1}`, "a saved value")
	expect(c.client.SaveStateWithETag(ctx, store, "bag", []byte(`{"apples":2}`), first.Etag, nil), "the last etag")
	if c.client.SaveStateWithETag(ctx, store, "bag", []byte(`{"apples":3}`), first.Etag, nil) == nil {
		fmt.Println("an old etag was taken")
		os.Exit(1)
	}
	moved := []*dapr.StateOperation{
		{Type: dapr.StateOperationTypeDelete, Item: &dapr.SetStateItem{Key: "bag"}},
		{Type: dapr.StateOperationTypeUpsert, Item: &dapr.SetStateItem{Key: "table", Value: []byte(`"apples"`)}},
	}
	expect(c.client.ExecuteStateTransaction(ctx, store, nil, moved), "a transaction")
	bag, err := c.client.GetState(ctx, store, "bag", nil)
	expect(err, "a transaction")
	table, err := c.client.GetState(ctx, store, "table", nil)
	expect(err, "a transaction")
	same(append(bag.Value, table.Value...), `"apples"`, "a transaction")
}

func until(within time.Duration, what string, probe func() bool) {
	for begun := time.Now(); !probe(); time.Sleep(100 * time.Millisecond) {
		if time.Since(begun) > within {
			fmt.Printf("not within %v: %s\n", within, what)
			os.Exit(1)
		}
	}
	fmt.Println("ok:", what)
}

func client(app, host, caller string) {
	dialled, err := dapr.NewClient()
	expect(err, "a client")
	defer dialled.Close()
	c := &conversation{client: dialled, app: app, host: host}

	content := &dapr.DataContent{ContentType: "application/json", Data: []byte(`{"name":"sam"}`)}
	greeting, err := dialled.InvokeMethodWithContent(context.Background(), app, "greet?a=1", "post", content)
	expect(err, "service invocation")
	same(greeting, `{"greeting":"hello sam","caller":"`+caller+`","query":"a=1"}`, "service invocation")

	c.generalState()

	same(c.call("frodo", "eat", `[{"dish":"ants","n":1}]`), `{"meals":[{"dish":"ants","n":1}]}`, "a method with a result")
	same(c.call("frodo", "eat", `["cake"]`), `{"meals":[{"dish":"ants","n":1},"cake"]}`, "state from call to call")
	if host == "java" || host == "rust" {
		// They have fewer methods.
		fmt.Println("the client is content")
		return
	}
	same(c.call("sam", "eaten", ""), `{"meals":null}`, "state of another actor")

	c.call("frodo", "remember", `["ring","here",2]`)
	same(c.call("frodo", "recall", `["ring"]`), `{"value":"here"}`, "state with TTL before its end")
	until(10*time.Second, "state with TTL ends", func() bool {
		return strings.ReplaceAll(string(c.call("frodo", "recall", `["ring"]`)), " ", "") == `{"value":null}`
	})

	c.call("frodo", "startReminder", "")
	until(15*time.Second, "two firings of a reminder", func() bool { return c.count("reminder frodo second") >= 2 })
	c.call("frodo", "stopReminder", "")
	c.call("frodo", "startTimer", "")
	until(15*time.Second, "two ticks of a timer", func() bool { return c.count("timer frodo tock") >= 2 })
	c.call("frodo", "stopTimer", "")

	// Over a stream, the Python package returns errors as normal answers.
	if _, err := c.ask("gollum", "fail", ""); err == nil && host != "stream" {
		fmt.Println("a method that fails succeeded")
		os.Exit(1)
	}
	fmt.Println("ok: an error in a method")

	metadata, err := dialled.GetMetadata(context.Background())
	expect(err, "metadata")
	active := func(one *dapr.MetadataActiveActorsCount) bool { return one.Type == "Hobbit" && one.Count >= 1 }
	if metadata.ID != caller || caller == app && !slices.ContainsFunc(metadata.ActiveActorsCount, active) {
		fmt.Printf("metadata: %+v\n", metadata)
		os.Exit(1)
	}
	fmt.Println("ok: metadata")
	// Hosts of this package set no time after which an actor is idle.
	if host != "go" {
		until(20*time.Second, "an idle actor is deactivated", func() bool { return c.count("deactivate frodo") >= 1 })
	}
	same(c.call("frodo", "eaten", ""), `{"meals":[{"dish":"ants","n":1},"cake"]}`, "state after that")
	fmt.Println("the client is content")
}
