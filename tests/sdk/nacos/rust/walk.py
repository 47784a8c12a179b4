"""Registers, finds, reads and listens with the published Rust client of Nacos, through its Python binding."""

import os
import queue

import nacos_sdk_rust_binding_py as nacos

GROUP = "shop"
OPTIONS = nacos.ClientOptions(os.environ["NACOS"], "staging", username="root", password=os.environ["PASSWORD"])


def wait_for(expected, pushes):
    print("waiting for", expected, flush=True)
    while pushes.get(timeout=30) != expected:
        pass


def services():
    provider = nacos.NacosNamingClient(OPTIONS)
    consumer = nacos.NacosNamingClient(OPTIONS)
    provider.register_instance("stock", GROUP, nacos.NacosServiceInstance("127.0.0.1", 1, metadata={"team": "shire"}))
    [found] = consumer.get_all_instances("stock", GROUP, subscribe=False)
    assert (found.port, found.metadata) == (1, {"team": "shire"})

    pushes = queue.Queue()
    consumer.subscribe("stock", GROUP, None, lambda hosts: pushes.put(sorted(host.port for host in hosts)))
    persistent = nacos.NacosServiceInstance("127.0.0.1", 2, ephemeral=False)
    provider.register_instance("stock", GROUP, persistent)
    wait_for([1, 2], pushes)
    provider.deregister_instance("stock", GROUP, persistent)
    wait_for([1], pushes)


def configurations():
    writer = nacos.NacosConfigClient(OPTIONS)
    reader = nacos.NacosConfigClient(OPTIONS)
    try:
        raise AssertionError(reader.get_config("absent.yaml", GROUP))
    except RuntimeError as error:
        assert "ConfigNotFound" in str(error), error
    assert writer.publish_config("stock.yaml", GROUP, "item: 戒指")
    assert reader.get_config("stock.yaml", GROUP) == "item: 戒指"

    pushes = queue.Queue()
    reader.add_listener("stock.yaml", GROUP, lambda config: pushes.put(config.content))
    for content in ["item: rope", "item: pan"]:
        assert writer.publish_config("stock.yaml", GROUP, content)
        wait_for(content, pushes)


services()
configurations()
print("the client is content", flush=True)
# The threads of the client may call a listener while the interpreter shuts down.
os._exit(0)
