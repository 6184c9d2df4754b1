use strict;
use warnings;
use Digest::MD5 'md5_hex';
use IO::Socket::INET;

$SIG{PIPE} = 'IGNORE';
open my $log, '+>>', 'audit.log' or die "open: $!";
seek $log, 0, 0 or die "seek: $!";
my ($valid, %events) = (0);
while (<$log>) {
    last unless /^(\w{32}) ([\w-]+)\n\z/ && $1 eq md5_hex($2);
    $events{$2} = 1;
    $valid += length;
}
truncate $log, $valid or die "truncate: $!";
open my $directory, '<', '.' or die "open: $!";
$log->sync && $directory->sync or die "sync: $!";

my $server = IO::Socket::INET->new(LocalPort => 8000, Listen => 64, ReuseAddr => 1) or die "listen: $!";
while (1) {
    my $client = $server->accept or next;
    $client->sockopt(SO_RCVTIMEO, pack 'l!l!', 2, 0);
    my $request = '';
    1 while $request !~ /\r\n\r\n/ && sysread $client, $request, 4096, length $request;
    my ($status, $body) = ('200 OK', '');
    if ($request =~ m{^PUT /events/([\w-]+) }) {
        my $event = $1;
        unless ($events{$event}) {
            my $record = md5_hex($event) . " $event\n";
            (syswrite($log, $record) // 0) == length $record && $log->sync or die "append: $!";
            $events{$event} = 1;
        }
    } elsif ($request =~ m{^GET /events }) {
        $body = join '', map { "$_\n" } sort keys %events;
    } else {
        $status = '400 Bad Request';
    }
    print $client "HTTP/1.0 $status\r\nContent-Length: " . length($body) . "\r\n\r\n$body";
    close $client;
}
