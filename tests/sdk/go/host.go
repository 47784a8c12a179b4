package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/dapr/go-sdk/actor"
	dapr "github.com/dapr/go-sdk/client"
	daprd "github.com/dapr/go-sdk/service/http"
	"github.com/go-chi/chi/v5"
)

// The methods are those of the other hosts. The package calls them by their names in the source, which begin with a
// capital. A call's body is the list of its arguments.
type Hobbit struct {
	actor.ServerImplBaseCtx
	client dapr.Client
}

type Meals struct {
	Meals []any `json:"meals"`
}

type Value struct {
	Value any `json:"value"`
}

type Nothing struct{}

var (
	events []string
	lock   sync.Mutex
)

func note(text string) {
	lock.Lock()
	defer lock.Unlock()
	events = append(events, text)
}

func (h *Hobbit) Type() string { return "Hobbit" }

func (h *Hobbit) Eat(ctx context.Context, arguments []any) (*Meals, error) {
	all, err := h.Eaten(ctx)
	if err != nil {
		return nil, err
	}
	all.Meals = append(all.Meals, arguments[0])
	return all, h.GetStateManager().Set(ctx, "meals", all.Meals)
}

func (h *Hobbit) Eaten(ctx context.Context) (*Meals, error) {
	all := &Meals{}
	found, err := h.GetStateManager().Contains(ctx, "meals")
	if err == nil && found {
		err = h.GetStateManager().Get(ctx, "meals", &all.Meals)
	}
	return all, err
}

func (h *Hobbit) Remember(ctx context.Context, arguments []any) (*Nothing, error) {
	life := time.Duration(arguments[2].(float64)) * time.Second
	return &Nothing{}, h.GetStateManager().SetWithTTL(ctx, arguments[0].(string), arguments[1], life)
}

func (h *Hobbit) Recall(ctx context.Context, arguments []any) (*Value, error) {
	// Does not read from the package's own cache.
	stored, err := h.client.GetActorState(ctx, &dapr.GetActorStateRequest{ActorType: h.Type(), ActorID: h.ID(), KeyName: arguments[0].(string)})
	found := &Value{}
	if err == nil && len(stored.Data) > 0 {
		err = json.Unmarshal(stored.Data, &found.Value)
	}
	return found, err
}

func (h *Hobbit) StartReminder(ctx context.Context) (*Nothing, error) {
	request := &dapr.RegisterActorReminderRequest{
		ActorType: h.Type(), ActorID: h.ID(), Name: "breakfast", DueTime: "1s", Period: "1s", Data: []byte("second"),
	}
	return &Nothing{}, h.client.RegisterActorReminder(ctx, request)
}

func (h *Hobbit) StopReminder(ctx context.Context) (*Nothing, error) {
	request := &dapr.UnregisterActorReminderRequest{ActorType: h.Type(), ActorID: h.ID(), Name: "breakfast"}
	return &Nothing{}, h.client.UnregisterActorReminder(ctx, request)
}

func (h *Hobbit) ReminderCall(_ string, data []byte, _ string, _ string) {
	note(fmt.Sprintf("reminder %s %s", h.ID(), data))
}

func (h *Hobbit) StartTimer(ctx context.Context) (*Nothing, error) {
	request := &dapr.RegisterActorTimerRequest{
		ActorType: h.Type(), ActorID: h.ID(), Name: "clock", DueTime: "1s", Period: "1s", CallBack: "Tick", Data: []byte(`"tock"`),
	}
	return &Nothing{}, h.client.RegisterActorTimer(ctx, request)
}

func (h *Hobbit) StopTimer(ctx context.Context) (*Nothing, error) {
	request := &dapr.UnregisterActorTimerRequest{ActorType: h.Type(), ActorID: h.ID(), Name: "clock"}
	return &Nothing{}, h.client.UnregisterActorTimer(ctx, request)
}

func (h *Hobbit) Tick(_ context.Context, data string) (*Nothing, error) {
	note(fmt.Sprintf("timer %s %s", h.ID(), data))
	return &Nothing{}, nil
}

func (h *Hobbit) Nap(_ context.Context) (*Nothing, error) {
	note("napping")
	time.Sleep(2 * time.Second)
	return &Nothing{}, nil
}

func (h *Hobbit) Fail(_ context.Context) (*Nothing, error) {
	return nil, errors.New("second breakfast is refused")
}

func host(port string) error {
	client, err := dapr.NewClient()
	if err != nil {
		return err
	}
	mux := chi.NewRouter()
	mux.Get("/events", func(w http.ResponseWriter, _ *http.Request) {
		lock.Lock()
		defer lock.Unlock()
		w.Header().Set("content-type", "application/json")
		_ = json.NewEncoder(w).Encode(events)
	})
	mux.Post("/greet", func(w http.ResponseWriter, r *http.Request) {
		var asked struct{ Name string }
		if err := json.NewDecoder(r.Body).Decode(&asked); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		w.Header().Set("content-type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{
			"greeting": "hello " + asked.Name, "caller": r.Header.Get("dapr-caller-app-id"), "query": r.URL.RawQuery,
		})
	})
	service := daprd.NewServiceWithMux("127.0.0.1:"+port, mux)
	service.RegisterActorImplFactoryContext(func() actor.ServerContext {
		note("made")
		return &Hobbit{client: client}
	})
	return service.Start()
}
