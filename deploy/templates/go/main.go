// Each customer has a cart. A cart that is left for a day is emptied.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"

	"github.com/dapr/go-sdk/actor"
	dapr "github.com/dapr/go-sdk/client"
	daprd "github.com/dapr/go-sdk/service/http"
)

// Cart is the cart of one customer. It takes one call at a time, so it needs no lock.
type Cart struct {
	actor.ServerImplBaseCtx
	client dapr.Client
}

func (c *Cart) Type() string { return "Cart" }

// Add adds an item. Each item sets the reminder again.
func (c *Cart) Add(ctx context.Context, request struct{ Item string }) ([]string, error) {
	items, err := c.Items(ctx)
	if err != nil {
		return nil, err
	}
	items = append(items, request.Item)

	reminder := &dapr.RegisterActorReminderRequest{ActorType: c.Type(), ActorID: c.ID(), Name: "expire", DueTime: "24h"}
	if err := c.client.RegisterActorReminder(ctx, reminder); err != nil {
		return nil, err
	}
	return items, c.GetStateManager().Set(ctx, "items", items)
}

// Items returns the items, in the order in which they were added.
func (c *Cart) Items(ctx context.Context) ([]string, error) {
	items := []string{}
	found, err := c.GetStateManager().Contains(ctx, "items")
	if found {
		err = c.GetStateManager().Get(ctx, "items", &items)
	}
	return items, err
}

// ReminderCall empties the cart. The SDK saves the state after a method, but not after a reminder.
func (c *Cart) ReminderCall(name string, data []byte, dueTime, period string) {
	ctx := context.Background()
	if err := errors.Join(c.GetStateManager().Set(ctx, "items", []string{}), c.SaveState(ctx)); err != nil {
		log.Print(err)
	}
}

func main() {
	client, err := dapr.NewClient()
	if err != nil {
		log.Fatal(err)
	}

	service := daprd.NewService("127.0.0.1:" + cmp.Or(os.Getenv("APP_PORT"), "8080"))
	service.RegisterActorImplFactoryContext(func() actor.ServerContext { return &Cart{client: client} })
	log.Fatal(service.Start())
}
