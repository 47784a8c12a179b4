// A shop: each customer has a cart, and the warehouse ships the orders.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/dapr/go-sdk/actor"
	dapr "github.com/dapr/go-sdk/client"
	"github.com/dapr/go-sdk/service/common"
	daprd "github.com/dapr/go-sdk/service/http"
)

// Order is the event that a checkout publishes.
type Order struct {
	Customer string   `json:"customer"`
	Items    []string `json:"items"`
}

// Cart is the cart of one customer. It takes one call at a time, so it needs no lock.
type Cart struct {
	actor.ServerImplBaseCtx
	client dapr.Client
}

func (c *Cart) Type() string { return "Cart" }

// Add adds an item. Each item sets the reminder again.
func (c *Cart) Add(ctx context.Context, request struct{ Item string }) ([]string, error) {
	if request.Item == "" {
		return nil, errors.New("the request names no item")
	}
	items, err := c.items(ctx)
	if err != nil {
		return nil, err
	}
	items = append(items, request.Item)
	reminder := &dapr.RegisterActorReminderRequest{
		ActorType: c.Type(), ActorID: c.ID(), Name: "forgotten", DueTime: "5s", Period: "24h",
	}
	if err := c.client.RegisterActorReminder(ctx, reminder); err != nil {
		return nil, err
	}
	return items, c.GetStateManager().Set(ctx, "items", items)
}

// Checkout publishes the order, and empties the cart.
func (c *Cart) Checkout(ctx context.Context) (*Order, error) {
	items, err := c.items(ctx)
	if err != nil {
		return nil, err
	}
	order := &Order{Customer: c.ID(), Items: items}
	if len(items) == 0 {
		return order, nil
	}
	if err := c.client.PublishEvent(ctx, "pubsub", "orders", order); err != nil {
		return nil, err
	}
	reminder := &dapr.UnregisterActorReminderRequest{ActorType: c.Type(), ActorID: c.ID(), Name: "forgotten"}
	if err := c.client.UnregisterActorReminder(ctx, reminder); err != nil {
		return nil, err
	}
	return order, c.GetStateManager().Set(ctx, "items", []string{})
}

func (c *Cart) ReminderCall(name string, data []byte, dueTime, period string) {
	items, err := c.items(context.Background())
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Printf("reminder: %s has left %s in the cart\n", c.ID(), strings.Join(items, ", "))
}

func (c *Cart) items(ctx context.Context) ([]string, error) {
	items := []string{}
	found, err := c.GetStateManager().Contains(ctx, "items")
	if found {
		err = c.GetStateManager().Get(ctx, "items", &items)
	}
	return items, err
}

// ship is the warehouse. It gets each order at least once.
func ship(_ context.Context, event *common.TopicEvent) (retry bool, err error) {
	var order Order
	if err := event.Struct(&order); err != nil {
		return false, err
	}
	fmt.Printf("warehouse: shipping %s to %s\n", strings.Join(order.Items, ", "), order.Customer)
	return false, nil
}

func main() {
	client, err := dapr.NewClient()
	if err != nil {
		log.Fatal(err)
	}
	service := daprd.NewService("127.0.0.1:" + os.Getenv("APP_PORT"))
	service.RegisterActorImplFactoryContext(func() actor.ServerContext { return &Cart{client: client} })
	orders := &common.Subscription{PubsubName: "pubsub", Topic: "orders", Route: "/orders"}
	if err := service.AddTopicEventHandler(orders, ship); err != nil {
		log.Fatal(err)
	}
	log.Fatal(service.Start())
}
