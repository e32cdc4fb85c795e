// Sends the raw requests of a script to one broker and checks the answers. The scripts are in
// compat-tests/clients/share, and the same script runs against Ottla and Apache Kafka.
//
//	share-requests kafka|ottla ADDRESS SASL_ADDRESS < SCRIPT
//
// A line is a command with its words and KEY=VALUE options, and then the expected answer:
//
//	COMMAND => ANSWER    the request is sent once
//	COMMAND ~> ANSWER    the request is repeated until it gets this answer
//	COMMAND              the request prepares something and must succeed
//
// An indented line continues the previous one. A line that begins with "kafka:" or "ottla:" is for
// that broker only. A command applies to the group and topic of the last "use" or "queue", unless
// it has the option group= or topic=. With user=, it logs in at SASL_ADDRESS. An answer that depends
// on timing is written as "ONE or OTHER".
package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The limit on every wait. It only ends a script that would otherwise hang.
const patience = 60 * time.Second

// call is one command of a script.
type call struct {
	words   []string
	options map[string]string
}

var (
	side, address, saslAddress string
	// The name of the current group, and of the current topic.
	current string
)

var commands map[string]func(call) string

func init() {
	commands = map[string]func(call) string{
		"use": use, "queue": queue, "topic": createTopic, "grow": grow, "drop": dropTopic,
		"config": configure, "produce": produce, "end": endTransaction, "trim": trim, "read": read,
		"allow": allow, "revoke": revoke, "quota": quota, "mark": mark, "elapsed": elapsed,
		"fetch": fetch, "ack": acknowledge, "disconnect": disconnect,
		"heartbeat": heartbeat, "describe": describe, "list": list, "delete": deleteGroup,
		"offsets": offsets, "alter": alterOffsets, "forget": deleteOffsets, "find": findCoordinator,
		"commit": commit, "committed": committed, "as-other-type": asOtherType,
	}
}

func parse(text string) call {
	c := call{options: map[string]string{}}
	for _, word := range strings.Fields(text) {
		if key, value, isOption := strings.Cut(word, "="); isOption {
			c.options[key] = value
		} else {
			c.words = append(c.words, word)
		}
	}
	return c
}

func run(format string, values ...any) string {
	c := parse(fmt.Sprintf(format, values...))
	command, isKnown := commands[c.words[0]]
	if !isKnown {
		panic("unknown command " + c.words[0])
	}
	c.words = c.words[1:]
	return command(c)
}

func (c call) text(key, fallback string) string {
	if value, isSet := c.options[key]; isSet {
		return value
	}
	return fallback
}

func (c call) number(key string, fallback int32) int32 {
	return int32(number(c.text(key, fmt.Sprint(fallback))))
}

// list returns nil without the option, and an empty list for "KEY=".
func (c call) list(key string) []string {
	if value, isSet := c.options[key]; isSet {
		return append([]string{}, strings.Fields(strings.ReplaceAll(value, ",", " "))...)
	}
	return nil
}

func (c call) has(word string) bool { return slices.Contains(c.words, word) }
func (c call) group() string        { return c.text("group", current) }
func (c call) topic() string        { return c.text("topic", current) }

func number(text string) int64 { return must(strconv.ParseInt(text, 10, 64)) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func sorted(parts []string) string {
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

// status describes an error code.
func status(code int16) string {
	if code == 0 {
		return "ok"
	}
	return fmt.Sprint("error=", code)
}

// until repeats attempt until it returns true, and returns false if it has waited in vain.
func until(attempt func() bool) bool {
	for began := time.Now(); !attempt(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > patience {
			return false
		}
	}
	return true
}

func await(what string, attempt func() bool) {
	if !until(attempt) {
		panic("waited in vain for " + what)
	}
}

var marked time.Time

func mark(call) string {
	marked = time.Now()
	return "ok"
}

// elapsed checks that at least so many milliseconds have passed since "mark". There is no upper
// bound, because a busy machine may take any time.
func elapsed(c call) string {
	if passed := time.Since(marked); passed.Milliseconds() < number(c.words[0]) {
		return fmt.Sprint("only ", passed)
	}
	return "ok"
}

// check runs one line, and returns whether the answer is the expected one.
func check(lineNumber int, line string) bool {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Printf("line %d: %s\n  failed: %v\n", lineNumber, line, failure)
			os.Exit(1)
		}
	}()
	request, expected, repeats := strings.Cut(line, "~>")
	if !repeats {
		var hasAnswer bool
		if request, expected, hasAnswer = strings.Cut(line, "=>"); !hasAnswer {
			expected = "ok"
		}
	}
	expected = strings.Join(strings.Fields(expected), " ")
	var answer string
	isExpected := func() bool { return slices.Contains(strings.Split(expected, " or "), answer) }
	until(func() bool {
		answer = run("%s", request)
		return isExpected() || !repeats || expected == ""
	})
	if !isExpected() {
		fmt.Printf("line %d (%s): %s\n  expected: %s\n  answered: %s\n",
			lineNumber, current, request, expected, answer)
	}
	return isExpected()
}

func main() {
	side, address, saslAddress = os.Args[1], os.Args[2], os.Args[3]
	lines := strings.Split(string(must(io.ReadAll(os.Stdin))), "\n")
	checked, wrong := 0, 0
	for index, line := range lines {
		if line == "" || line[0] == '#' || line[0] == ' ' {
			continue
		}
		for _, next := range lines[index+1:] {
			if !strings.HasPrefix(next, " ") {
				break
			}
			line += next
		}
		line = strings.TrimPrefix(line, side+": ")
		if strings.HasPrefix(line, "kafka: ") || strings.HasPrefix(line, "ottla: ") {
			continue
		}
		checked++
		if !check(index+1, line) {
			wrong++
		}
	}
	fmt.Printf("%d of %d answers are wrong\n", wrong, checked)
	if wrong > 0 || checked == 0 {
		os.Exit(1)
	}
}
