<?php
// One input line of the PHP clients. See README.md for the protocol.
declare(strict_types=1);

final class Request
{
    public readonly int $id;
    public readonly int $attempts;
    private string $pause;

    public function __construct(string $line)
    {
        [$id, $this->pause, $retry] = explode(' ', trim($line));
        $this->id = (int) $id;
        $this->attempts = $retry === 'retry' ? 3 : 1;
    }

    public function willPauseAt(string $point): bool
    {
        return $this->pause === $point;
    }

    public function pauseAt(string ...$points): void
    {
        if (in_array($this->pause, $points, true)) {
            $this->pause = 'none';
            echo "paused\n";
            if (fgets(STDIN) === false) {
                exit(0);
            }
        }
    }
}
