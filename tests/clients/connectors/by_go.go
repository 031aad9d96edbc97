// Exercises the common features of go-sql-driver through the proxy, before and after a switchover.
//
// Arguments: PORT CA_FILE. Prints `ready` when its connections are set up for the switchover, waits for a line of
// input, checks the connections, and prints `ready` again.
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

var ctx = context.Background()

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func equal[T comparable](found, expected T) {
	if found != expected {
		panic(fmt.Sprintf("expected %v, got %v", expected, found))
	}
}

func errorCode(_ any, err error) uint16 {
	var serverErr *mysql.MySQLError
	if errors.As(err, &serverErr) {
		return serverErr.Number
	}
	panic(fmt.Sprintf("expected a MySQL server error, got %v", err))
}

func open(tlsMode string) *sql.DB {
	db, err := sql.Open("mysql", "app:app@tcp(127.0.0.1:"+os.Args[1]+")/app?multiStatements=true&maxAllowedPacket=0&tls="+tlsMode)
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
	rolledBack, err := db.Begin()
	must(err)
	_, err = rolledBack.Exec("INSERT INTO by_go VALUES (1, 'lost')")
	must(err)
	must(rolledBack.Rollback())
	equal(run(db, "INSERT INTO by_go VALUES (?, ?), (2, NULL)", 1, "ä"), 2)
	equal(errorCode(db.Exec("INSERT INTO by_go VALUES (1, '')")), 1062)
	equal(errorCode(db.Exec("SELEKT 1")), 1064)
	var found string
	must(db.QueryRow("SELECT GROUP_CONCAT(IFNULL(v, '-') ORDER BY id) FROM by_go WHERE id < ?", 3).Scan(&found))
	equal(found, "ä,-")

	// A value that does not fit into one protocol packet (16 MiB).
	text := strings.Repeat("0123456789abcdef", (17<<20)/16)
	equal(run(db, "INSERT INTO by_go VALUES (3, ?)", text), 1)
	var digest string
	must(db.QueryRow("SELECT v, SHA2(v, 256) FROM by_go WHERE id = 3").Scan(&found, &digest))
	equal(found == text, true)
	equal(digest, fmt.Sprintf("%x", sha256.Sum256([]byte(text))))
	equal(run(db, "DELETE FROM by_go WHERE id = 3"), 1)
}

func checkMultiResults(db *sql.DB) {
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

func checkLoadData(db *sql.DB) {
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

// A connection with a session variable and a prepared statement, which is idle during the switchover.
type idleConn struct {
	session *sql.Conn
	update  *sql.Stmt
}

func (idle idleConn) check() {
	var zone string
	must(idle.session.QueryRowContext(ctx, "SELECT @@time_zone").Scan(&zone))
	equal(zone, "+05:00")
	_, err := idle.update.Exec("x")
	must(err)
}

func insert(transaction *sql.Tx) (sql.Result, error) {
	return transaction.Exec("INSERT INTO by_go VALUES (5, 'again')")
}

func main() {
	caPEM, err := os.ReadFile(os.Args[2])
	must(err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(caPEM)
	must(mysql.RegisterTLSConfig("ours", &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"}))
	idleConns := []idleConn{}
	for _, tlsMode := range []string{"ours", "false"} {
		db := open(tlsMode)
		for number, step := range []func(*sql.DB){check, checkMultiResults, checkLoadData} {
			step(db)
			fmt.Println("go-sql-driver, tls =", tlsMode, "step", number+1)
		}
	}
	for _, tlsMode := range []string{"ours", "false"} {
		session, err := open(tlsMode).Conn(ctx)
		must(err)
		_, err = session.ExecContext(ctx, "SET time_zone = '+05:00'")
		must(err)
		update, err := session.PrepareContext(ctx, "UPDATE by_go SET v = CONCAT(v, ?) WHERE id = 1")
		must(err)
		idleConns = append(idleConns, idleConn{session, update})
		idleConns[len(idleConns)-1].check()
	}
	db := open("ours")
	transaction, err := db.Begin()
	must(err)
	_, err = insert(transaction)
	must(err)
	fmt.Println("ready")
	fmt.Scanln()

	for _, idle := range idleConns {
		idle.check()
	}
	equal(errorCode(insert(transaction)), 1213)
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
