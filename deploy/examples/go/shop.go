// A shop: each customer has a cart, and the warehouse ships the orders.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/dapr/durabletask-go/api"
	"github.com/dapr/durabletask-go/task"
	"github.com/dapr/durabletask-go/workflow"
	"github.com/dapr/go-sdk/actor"
	dapr "github.com/dapr/go-sdk/client"
	"github.com/dapr/go-sdk/service/common"
	daprd "github.com/dapr/go-sdk/service/http"
)

// Order is the event that a checkout publishes.
type Order struct {
	ID       string   `json:"id"`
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
	orders, err := state(ctx, c, "orders", 0)
	if err != nil {
		return nil, err
	}
	order := &Order{ID: fmt.Sprintf("%s-%d", c.ID(), orders+1), Customer: c.ID(), Items: items}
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
	if err := c.GetStateManager().Set(ctx, "orders", orders+1); err != nil {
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
	return state(ctx, c, "items", []string{})
}

// state returns what the cart has stored under the key, or else the given value.
func state[T any](ctx context.Context, c *Cart, key string, value T) (T, error) {
	found, err := c.GetStateManager().Contains(ctx, key)
	if found {
		err = c.GetStateManager().Get(ctx, key, &value)
	}
	return value, err
}

// fulfil is the workflow. It reserves the items, and waits a day for the payment.
func fulfil(ctx *workflow.WorkflowContext) (any, error) {
	var order Order
	if err := ctx.GetInput(&order); err != nil {
		return nil, err
	}
	tell := func(action string) error {
		job := fmt.Sprintf("%s %s for %s", action, strings.Join(order.Items, ", "), order.Customer)
		return ctx.CallActivity(warehouse, workflow.WithActivityInput(job)).Await(nil)
	}
	if err := tell("reserving"); err != nil {
		return nil, err
	}
	if errors.Is(ctx.WaitForExternalEvent("paid", 24*time.Hour).Await(nil), task.ErrTaskCanceled) {
		return nil, tell("releasing")
	}
	return nil, tell("shipping")
}

func warehouse(ctx workflow.ActivityContext) (any, error) {
	var job string
	if err := ctx.GetInput(&job); err != nil {
		return nil, err
	}
	fmt.Println("warehouse:", job)
	return nil, nil
}

// accept starts one workflow for each order, although an event may arrive twice.
func accept(workflows *workflow.Client) common.TopicEventHandler {
	return func(ctx context.Context, event *common.TopicEvent) (retry bool, err error) {
		var order Order
		if err := event.Struct(&order); err != nil {
			return false, err
		}
		if _, err = workflows.FetchWorkflowMetadata(ctx, order.ID); errors.Is(err, api.ErrInstanceNotFound) {
			_, err = workflows.ScheduleWorkflow(ctx, "fulfil", workflow.WithInstanceID(order.ID), workflow.WithInput(order))
		}
		return err != nil, err
	}
}

func main() {
	client, err := dapr.NewClient()
	if err != nil {
		log.Fatal(err)
	}
	registry := workflow.NewRegistry()
	if err := errors.Join(registry.AddWorkflow(fulfil), registry.AddActivity(warehouse)); err != nil {
		log.Fatal(err)
	}
	workflows := workflow.NewClient(client.GrpcClientConn())
	if err := workflows.StartWorker(context.Background(), registry); err != nil {
		log.Fatal(err)
	}
	service := daprd.NewService("127.0.0.1:" + os.Getenv("APP_PORT"))
	service.RegisterActorImplFactoryContext(func() actor.ServerContext { return &Cart{client: client} })
	orders := &common.Subscription{PubsubName: "pubsub", Topic: "orders", Route: "/orders"}
	if err := service.AddTopicEventHandler(orders, accept(workflows)); err != nil {
		log.Fatal(err)
	}
	log.Fatal(service.Start())
}
