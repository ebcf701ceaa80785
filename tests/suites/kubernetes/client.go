package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
)

// serveLab makes an API server a client of the lab. tests/lab/src/clients/library.rs describes the protocol.
func serveLab() {
	var objects dynamic.ResourceInterface
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		if words[1] == "open" {
			c := newControlPlane("", "kubernetes")
			c.endpoints = strings.Split("http://"+strings.ReplaceAll(words[3], ",", ",http://"), ",")
			c.startAPI()
			objects = c.kube.Resource(configMaps).Namespace("default")
			fmt.Println(words[0], "opened")
			continue
		}
		go func() {
			failure := ""
			if err := callAPI(objects, words[1], words[2]); err != nil {
				failure = strings.ReplaceAll(err.Error(), "\n", " ")
			}
			fmt.Println(words[0], "done", words[2], failure)
		}()
	}
}

func callAPI(objects dynamic.ResourceInterface, method, number string) (err error) {
	// As the leader election of Kubernetes' controllers allows.
	ctx, cancel := context.WithTimeout(background, 5*time.Second)
	defer cancel()
	if method == "get" {
		// This waits for the watch cache, and so for the API server's watch of etcd.
		_, err = objects.List(ctx, metav1.ListOptions{LabelSelector: "load=no"})
		return err
	}
	object := newObject(configMaps, "load-"+number, "load", "yes")
	// The padding makes each write a large packet.
	object.SetAnnotations(map[string]string{"padding": strings.Repeat("x", 3000)})
	_, err = objects.Create(ctx, object, metav1.CreateOptions{})
	return err
}
