// Connections that send exactly the requests that they are given.

package main

import (
	"encoding/binary"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type connection struct{ net.Conn }

// The open connections, by user and owner.
var connections = map[[2]string]connection{}

// connect returns the connection of owner. The empty user is anonymous, and may do everything.
func connect(user, owner string) connection {
	if open, isOpen := connections[[2]string{user, owner}]; isOpen {
		return open
	}
	var opened connection
	if user == "" {
		opened.Conn = must(net.Dial("tcp", address))
	} else {
		opened.Conn = must(net.Dial("tcp", saslAddress))
		opened.send(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
		login := []byte("\x00" + user + "\x00" + user)
		opened.send(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: login})
	}
	connections[[2]string{user, owner}] = opened
	return opened
}

func (c connection) send(request kmsg.Request) kmsg.Response {
	must(0, c.SetDeadline(time.Now().Add(patience)))
	formatter := kmsg.NewRequestFormatter(kmsg.FormatterClientID("script"))
	must(c.Write(formatter.AppendRequest(nil, request, 7)))
	var size int32
	must(0, binary.Read(c, binary.BigEndian, &size))
	frame := make([]byte, size)
	must(io.ReadFull(c, frame))
	response := request.ResponseKind()
	body := frame[4:]
	if response.IsFlexible() {
		body = body[1:]
	}
	must(0, response.ReadFrom(body))
	return response
}

// ask sends a request that belongs to no share session.
func ask[Response kmsg.Response](c call, request kmsg.Request) Response {
	return connect(c.text("user", ""), "").send(request).(Response)
}

// The topics that the script has created. A deleted topic stays here.
var topicIDs = map[string][16]byte{}

// topicID returns an id that no broker knows if the script has not created the topic.
func topicID(name string) [16]byte {
	if id, isKnown := topicIDs[name]; isKnown {
		return id
	}
	return [16]byte{1, 2, 3}
}

func topicName(id [16]byte) string {
	for name, known := range topicIDs {
		if known == id {
			return name
		}
	}
	return "unknown"
}
