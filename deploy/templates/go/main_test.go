package main

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
)

func TestACartIsEmptiedAfterADay(t *testing.T) {
	post(t, "/v1.0/actors/Cart/alice/method/Add", `{"item":"tea"}`)

	post(t, "/cluster/v1/clock/advance?by=23h", "")
	if items := post(t, "/v1.0/actors/Cart/alice/method/Items", ""); items != `["tea"]` {
		t.Errorf("after 23 hours, the cart has %s", items)
	}

	post(t, "/cluster/v1/clock/advance?by=1h", "")
	if items := post(t, "/v1.0/actors/Cart/alice/method/Items", ""); items != `[]` {
		t.Errorf("after a day, the cart has %s", items)
	}
}

// post sends a request to the node of the test, and returns the body of the response.
func post(t *testing.T, path, body string) string {
	t.Helper()
	if os.Getenv("CALLBOARD_TEST_DIR") == "" {
		t.Fatal("run the tests with `callboard test -- go test -count=1`")
	}

	url := "http://127.0.0.1:" + os.Getenv("DAPR_HTTP_PORT") + path
	response, err := http.Post(url, "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		t.Fatalf("%s: %s %s %v", path, response.Status, text, err)
	}
	return string(text)
}
