// Registers, finds, reads and listens with the published Go client of Nacos.
// Its instances are persistent by default, and it registers those over HTTP.
package main

import (
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/nacos-group/nacos-sdk-go/v2/clients"
	"github.com/nacos-group/nacos-sdk-go/v2/common/constant"
	"github.com/nacos-group/nacos-sdk-go/v2/model"
	"github.com/nacos-group/nacos-sdk-go/v2/vo"
)

const group = "shop"

func main() {
	address := netip.MustParseAddrPort(os.Getenv("NACOS"))
	options := vo.NacosClientParam{
		ServerConfigs: []constant.ServerConfig{*constant.NewServerConfig(address.Addr().String(), uint64(address.Port()))},
		ClientConfig: constant.NewClientConfig(
			constant.WithNamespaceId("staging"),
			constant.WithUsername("root"),
			constant.WithPassword(os.Getenv("PASSWORD")),
			constant.WithCacheDir("cache"),
			constant.WithLogDir("logs"),
		),
	}

	services(options)
	configurations(options)
	fmt.Println("the client is content")
}

func services(options vo.NacosClientParam) {
	provider := must(clients.NewNamingClient(options))
	consumer := must(clients.NewNamingClient(options))
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	port := uint64(listener.Addr().(*net.TCPAddr).Port)

	instance := vo.RegisterInstanceParam{ServiceName: "stock", GroupName: group, Ip: "127.0.0.1", Port: port, Weight: 1, Enable: true}
	expect(true, must(provider.RegisterInstance(instance)))
	found := must(consumer.SelectAllInstances(vo.SelectAllInstancesParam{ServiceName: "stock", GroupName: group}))
	expect(port, found[0].Port)

	pushes := make(chan string, 100)
	record := func(hosts []model.Instance, _ error) { pushes <- describe(hosts) }
	expect(nil, consumer.Subscribe(&vo.SubscribeParam{ServiceName: "stock", GroupName: group, SubscribeCallback: record}))
	instance.Port, instance.Ephemeral, instance.Healthy = 1, true, true
	expect(true, must(provider.RegisterInstance(instance)))

	// The persistent instance has registered as unhealthy. The checks of the registry decide.
	waitFor("ephemeral true, persistent true", pushes)
	expect(nil, listener.Close())
	waitFor("ephemeral true, persistent false", pushes)
	expect(true, must(provider.DeregisterInstance(vo.DeregisterInstanceParam{ServiceName: "stock", GroupName: group, Ip: "127.0.0.1", Port: port})))
	waitFor("ephemeral true", pushes)
}

func configurations(options vo.NacosClientParam) {
	client := must(clients.NewConfigClient(options))
	config := vo.ConfigParam{DataId: "stock.yaml", Group: group, Content: "item: 戒指"}
	expect(true, must(client.PublishConfig(config)))
	expect(config.Content, must(client.GetConfig(config)))

	pushes := make(chan string, 100)
	config.OnChange = func(_, _, _, content string) { pushes <- content }
	expect(nil, client.ListenConfig(config))
	for _, config.Content = range []string{"item: rope", "item: pan"} {
		expect(true, must(client.PublishConfig(config)))
		waitFor(config.Content, pushes)
	}
}

// describe lists the kind of each instance, and whether it is healthy.
func describe(hosts []model.Instance) string {
	kinds := map[bool]string{true: "ephemeral", false: "persistent"}
	var lines []string
	for _, host := range hosts {
		lines = append(lines, fmt.Sprintf("%s %t", kinds[host.Ephemeral], host.Healthy))
	}
	slices.Sort(lines)
	return strings.Join(lines, ", ")
}

func waitFor(expected string, pushes <-chan string) {
	fmt.Println("waiting for", expected)
	for <-pushes != expected {
	}
}

func expect(expected, actual any) {
	if actual != expected {
		log.Panicf("%v instead of %v", actual, expected)
	}
}

func must[T any](value T, err error) T {
	expect(nil, err)
	return value
}
