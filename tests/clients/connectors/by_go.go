// Whatever people do with go-sql-driver, before and after a change of the primary.
//
// Called with a port and the authority's certificate. It says `ready` when its connections wait for another primary,
// and goes on at the next line.
package main

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/go-sql-driver/mysql"
)

const lines = 200_000

var always = context.Background()

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func equal[T comparable](found, expected T) {
	if found != expected {
		panic(fmt.Sprintf("%v is not %v", found, expected))
	}
}

func errorOf(_ any, err error) uint16 {
	var known *mysql.MySQLError
	if errors.As(err, &known) {
		return known.Number
	}
	panic(fmt.Sprintf("no error of a server, but %v", err))
}

func open(secure string) *sql.DB {
	db, err := sql.Open("mysql", "app:app@tcp(127.0.0.1:"+os.Args[1]+")/app?multiStatements=true&maxAllowedPacket=0&tls="+secure)
	must(err)
	return db
}

func run(db *sql.DB, query string, values ...any) int64 {
	result, err := db.Exec(query, values...)
	must(err)
	count, err := result.RowsAffected()
	must(err)
	return count
}

func check(db *sql.DB) {
	run(db, "DROP TABLE IF EXISTS by_go")
	run(db, "CREATE TABLE by_go (id INT PRIMARY KEY, v LONGTEXT)")
	lost, err := db.Begin()
	must(err)
	_, err = lost.Exec("INSERT INTO by_go VALUES (1, 'lost')")
	must(err)
	must(lost.Rollback())
	equal(run(db, "INSERT INTO by_go VALUES (?, ?), (2, NULL)", 1, "ä"), 2)
	equal(errorOf(db.Exec("INSERT INTO by_go VALUES (1, '')")), 1062)
	equal(errorOf(db.Exec("SELEKT 1")), 1064)
	var found string
	must(db.QueryRow("SELECT GROUP_CONCAT(IFNULL(v, '-') ORDER BY id) FROM by_go WHERE id < ?", 3).Scan(&found))
	equal(found, "ä,-")

	// More than one packet of the protocol holds.
	text := strings.Repeat("0123456789abcdef", (17<<20)/16)
	equal(run(db, "INSERT INTO by_go VALUES (3, ?)", text), 1)
	var digest string
	must(db.QueryRow("SELECT v, SHA2(v, 256) FROM by_go WHERE id = 3").Scan(&found, &digest))
	equal(found == text, true)
	equal(digest, fmt.Sprintf("%x", sha256.Sum256([]byte(text))))
	equal(run(db, "DELETE FROM by_go WHERE id = 3"), 1)
}

func checkResults(db *sql.DB) {
	rows, err := db.Query("SELECT 1; INSERT INTO by_go VALUES (4, 'four'); SELECT 2; DELETE FROM by_go WHERE id = 4")
	must(err)
	sum := 0
	for more := true; more; more = rows.NextResultSet() {
		for rows.Next() {
			var number int
			must(rows.Scan(&number))
			sum = sum*10 + number
		}
	}
	must(rows.Err())
	equal(sum, 12)
	run(db, "DROP PROCEDURE IF EXISTS p_by_go")
	run(db, "CREATE PROCEDURE p_by_go() BEGIN SELECT 5; UPDATE by_go SET v = 5; COMMIT; END")
	var number int
	must(db.QueryRow("CALL p_by_go()").Scan(&number))
	equal(number, 5)
}

func checkFile(db *sql.DB) {
	mysql.RegisterReaderHandler("lines", func() io.Reader {
		reader, writer := io.Pipe()
		go func() {
			for number := 0; number < lines; number++ {
				fmt.Fprintf(writer, "%d\tline %d\n", number+10, number)
			}
			writer.Close()
		}()
		return reader
	})
	equal(run(db, "LOAD DATA LOCAL INFILE 'Reader::lines' INTO TABLE by_go"), lines)
	equal(run(db, "DELETE FROM by_go WHERE id > 9"), lines)
}

type idle struct {
	session *sql.Conn
	update  *sql.Stmt
}

func (idle idle) check() {
	var zone string
	must(idle.session.QueryRowContext(always, "SELECT @@time_zone").Scan(&zone))
	equal(zone, "+05:00")
	_, err := idle.update.Exec("x")
	must(err)
}

func insert(transaction *sql.Tx) (sql.Result, error) {
	return transaction.Exec("INSERT INTO by_go VALUES (5, 'again')")
}

func main() {
	authority, err := os.ReadFile(os.Args[2])
	must(err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(authority)
	must(mysql.RegisterTLSConfig("ours", &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"}))
	waiting := []idle{}
	for _, secure := range []string{"ours", "false"} {
		db := open(secure)
		for number, step := range []func(*sql.DB){check, checkResults, checkFile} {
			step(db)
			fmt.Println("go-sql-driver, tls =", secure, "step", number+1)
		}
	}
	for _, secure := range []string{"ours", "false"} {
		session, err := open(secure).Conn(always)
		must(err)
		_, err = session.ExecContext(always, "SET time_zone = '+05:00'")
		must(err)
		update, err := session.PrepareContext(always, "UPDATE by_go SET v = CONCAT(v, ?) WHERE id = 1")
		must(err)
		waiting = append(waiting, idle{session, update})
		waiting[len(waiting)-1].check()
	}
	db := open("ours")
	transaction, err := db.Begin()
	must(err)
	_, err = insert(transaction)
	must(err)
	fmt.Println("ready")
	fmt.Scanln()

	for _, one := range waiting {
		one.check()
	}
	equal(errorOf(insert(transaction)), 1213)
	must(transaction.Rollback())
	transaction, err = db.Begin()
	must(err)
	_, err = insert(transaction)
	must(err)
	must(transaction.Commit())
	var count int
	must(db.QueryRow("SELECT COUNT(*) FROM by_go").Scan(&count))
	equal(count, 3)
	fmt.Println("ready")
}
