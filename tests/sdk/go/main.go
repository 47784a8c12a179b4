// An actor host, a service and a client with the published package alone.
package main

import (
	"fmt"
	"os"
)

func main() {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "host":
		expect(host(os.Args[2]), "host")
	case len(os.Args) == 5 && os.Args[1] == "client":
		client(os.Args[2], os.Args[3], os.Args[4])
	case len(os.Args) == 2 && os.Args[1] == "blocks":
		blocks()
	case len(os.Args) == 3 && os.Args[1] == "events":
		useTopics(os.Args[2])
	case len(os.Args) == 2 && os.Args[1] == "workflows":
		workflows()
	case len(os.Args) == 3 && os.Args[1] == "deployment":
		deployment(os.Args[2])
	default:
		fmt.Println("host PORT, client APP HOST CALLER, blocks, workflows, deployment VERSION, or events PROTOCOL")
		os.Exit(2)
	}
}
